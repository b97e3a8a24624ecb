package main

import (
	"bufio"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/hashicorp/go-hclog"
	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/internal/test/testwait"
)

func TestAdminSocketDefault(t *testing.T) {
	for _, c := range []struct {
		uid  int
		env  []string
		want string
	}{
		{0, nil, "/run/lockerd/admin.sock"},
		{0, []string{"RUNTIME_DIRECTORY", "/run/l:/run/other"}, "/run/l/admin.sock"},
		{0, []string{"RUNTIME_DIRECTORY", "/run/freezer:/run/lockerd"}, "/run/lockerd/admin.sock"},
		{7, []string{"RUNTIME_DIRECTORY", "/run/lockerd", "XDG_RUNTIME_DIR", "/run/user/7"}, "/run/lockerd/admin.sock"},
		{7, []string{"XDG_RUNTIME_DIR", "/run/user/7"}, "/run/user/7/lockerd/admin.sock"},
		{7, []string{"XDG_RUNTIME_DIR", "here"}, off},
		{7, nil, off},
	} {
		if got := adminSocket(c.uid, env(c.env...)); got != c.want {
			t.Errorf("uid %d, environment %v: got %q, want %q", c.uid, c.env, got, c.want)
		}
	}
}

func TestBusyAdminSocketIsAnErrorOnlyWithAdminOption(t *testing.T) {
	path := filepath.Join(t.TempDir(), "admin")
	listen := func(set map[string]string) (a *adminPort, log string, err error) {
		var text strings.Builder
		o := &options{admin: path, set: set}
		a, err = o.listenAdmin(hclog.New(&hclog.LoggerOptions{Output: &text}))
		return a, text.String(), err
	}
	given := map[string]string{"admin": "--admin"}
	first, _, err := listen(given)
	if err != nil {
		t.Fatal(err)
	}
	defer first.Close()
	if info, err := os.Stat(path); err != nil {
		t.Error(err)
	} else if info.Mode().Perm() != 0o600 {
		t.Errorf("the socket has mode %v, want 0600", info.Mode())
	}
	if _, _, err := listen(given); err == nil || !strings.Contains(err.Error(), "set by --admin; off means no admin socket") {
		t.Errorf("a second node on the same socket: got %v, want an error about --admin", err)
	}
	a, log, err := listen(nil)
	if !testenv.Has(testenv.SocketPeers) {
		if a != nil || err != nil || !strings.Contains(log, "has no admin socket") {
			t.Errorf("without --admin: got %v, %v, log %q; want no socket, and a warning", a, err, log)
		}
		return
	}
	if err != nil || !strings.HasPrefix(address(a), "@") || !strings.Contains(log, "[WARN]") {
		t.Fatalf("without --admin: got %v, %v, log %q; want a socket without a file, and a warning", a, err, log)
	}
	a.Close()
}

// The processes that are connected to the admin socket are not frozen, nor are their
// descendants.
func TestAdminClientsAreNotFrozen(t *testing.T) {
	testenv.Need(t, testenv.SocketPeers)
	var none *adminPort
	if got := none.connected(); got != nil {
		t.Errorf("without a socket: got %v, want no processes", got)
	}
	o := &options{admin: filepath.Join(t.TempDir(), "admin"), set: map[string]string{}}
	a, err := o.listenAdmin(hclog.NewNullLogger())
	if err != nil {
		t.Fatal(err)
	}
	asked := make(chan []int)
	web := &http.Server{ConnState: a.notePeer, Handler: http.HandlerFunc(func(http.ResponseWriter, *http.Request) { asked <- a.connected() })}
	go web.Serve(a.Listener)
	defer web.Close()

	child := exec.Command("sh", "-c", "sleep 1000 & echo $!; wait")
	out, err := child.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	child.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if err := child.Start(); err != nil {
		t.Fatal(err)
	}
	defer func() {
		syscall.Kill(-child.Process.Pid, syscall.SIGKILL)
		child.Wait()
	}()
	line, err := bufio.NewReader(out).ReadString('\n')
	if err != nil {
		t.Fatal(err)
	}
	c, err := net.Dial("unix", o.admin)
	if err != nil {
		t.Fatal(err)
	}
	io.WriteString(c, "GET / HTTP/1.0\r\n\r\n")
	got := <-asked
	grandchild, err := strconv.Atoi(strings.TrimSpace(line))
	if err != nil {
		t.Fatal(err)
	}
	for _, want := range []int{os.Getpid(), child.Process.Pid, grandchild} {
		if !slices.Contains(got, want) {
			t.Errorf("got processes %v, want also %d", got, want)
		}
	}
	// The executor itself spares the ancestors of the connected processes.
	if slices.Contains(got, os.Getppid()) {
		t.Errorf("got processes %v, want them without %d, the parent of the client", got, os.Getppid())
	}
	c.Close()
	testwait.Until(t, "the end of the client's connection", func() bool { return len(a.connected()) == 0 })
}

// A client of another pid namespace has the pid 0, which is also the parent of init.
func TestClientWithoutAPIDHasNoDescendants(t *testing.T) {
	table := []procfs.Stat{{PID: 1}, {PID: 7, Parent: 1}, {PID: 8, Parent: 7}, {PID: 9, Parent: 8, State: 'Z'}}
	if got := withDescendants([]int{7, 0, 8, 99}, table); !slices.Equal(got, []int{7, 8, 9, 99}) {
		t.Errorf("got processes %v, want 7, 8, 9 and 99", got)
	}
}
