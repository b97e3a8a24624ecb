package local

import (
	"errors"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/lockerd/lockerd/internal/host/account"
	"github.com/lockerd/lockerd/internal/host/outsiders"
)

func TestStartSaysHowTheServerEnded(t *testing.T) {
	for script, want := range map[string]string{
		"echo first >&2; echo last >&2": `it has ended with the message "last"`,
		"exit 1":                        "it has ended without a message",
		"echo >&2":                      "it has ended without a message",
		"kill -9 $$":                    "it has ended without a message",
	} {
		dir := t.TempDir()
		t.Setenv("PATH", dir)
		log := filepath.Join(dir, "log")
		for path, text := range map[string]string{
			filepath.Join(dir, "lockerd"): "#!/bin/sh\n" + script + "\n",
			log:                           "a line of an earlier server\n",
		} {
			if err := os.WriteFile(path, []byte(text), 0o700); err != nil {
				t.Fatal(err)
			}
		}
		want += "; see " + log
		if err := start(t.Context(), dir); err == nil || err.Error() != want {
			t.Errorf("%s: got %v, want %s", script, err, want)
		}
	}
}

func TestServerIsRecognisedUnderAnyName(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("the local server runs only on Linux")
	}
	dir := t.TempDir()
	t.Setenv("PATH", dir)
	script := "#!/bin/sh\necho $$ >&2; exec /bin/sleep 60 >&- 2>&-\n"
	err := os.WriteFile(filepath.Join(dir, "lockerd"), []byte(script), 0o700)
	if err != nil {
		t.Fatal(err)
	}
	_ = start(t.Context(), dir) // fails, because this server has no socket
	log, _ := os.ReadFile(filepath.Join(dir, "log"))
	pid, err := strconv.Atoi(strings.TrimSpace(string(log)))
	if err != nil {
		t.Fatal(err)
	}
	defer syscall.Kill(pid, syscall.SIGKILL)
	if !outsiders.IsServer(pid) || outsiders.IsServer(os.Getpid()) {
		t.Errorf("IsServer is %v for the server, and %v for its caller", outsiders.IsServer(pid), outsiders.IsServer(os.Getpid()))
	}
}

func TestStateOfAnEarlierVersionStaysInUse(t *testing.T) {
	dir, old, other := t.TempDir()+"/state/host", t.TempDir(), t.TempDir()
	for _, former := range []string{old, old + "/none", other} {
		err := adopt(dir, former)
		if err != nil || !isSameDir(dir, old) {
			t.Fatalf("a call with the data %s does not use the first data: %v", former, err)
		}
	}
	server, err := net.Listen("unix", filepath.Join(other, clientSocket))
	if err != nil {
		t.Fatal(err)
	}
	defer server.Close()
	err = os.Symlink(other, filepath.Join(other, "run"))
	if err != nil {
		t.Fatal(err)
	}
	if adopt(dir, other) == nil {
		t.Error("a call is accepted although its former server may have holds")
	}
	err = errors.Join(os.Remove(old), adopt(dir), makeOurs(dir))
	if err != nil {
		t.Errorf("after the removal of the adopted data: %v", err)
	}
}

func TestUserWithoutAHomeIsRefusedWithAWayOut(t *testing.T) {
	home, foreign := t.TempDir(), "/"
	err := prepareHome(home)
	if err != nil {
		t.Fatal(err)
	}
	if os.Geteuid() == 0 {
		foreign = t.TempDir()
		_ = os.Chown(foreign, 4711, -1) // it fails in a user namespace with one user
	}
	t.Chdir(home)
	homes := []string{"", ".", home + "/none", os.DevNull, os.DevNull + "/below"}
	if !account.Owns(foreign) {
		homes = append(homes, foreign)
	}
	for _, listed := range homes {
		err := prepareHome(listed)
		if err == nil || !strings.Contains(err.Error(), homeVariable) {
			t.Errorf("%q: got %v", listed, err)
		}
	}
}

func TestHomeThatTakesNoDataIsAnErrorWithAWayOut(t *testing.T) {
	home := t.TempDir()
	err := os.WriteFile(home+"/.local", nil, 0o600)
	if err != nil {
		t.Fatal(err)
	}
	err = prepareHome(home)
	if err == nil || !strings.Contains(err.Error(), homeVariable) {
		t.Errorf("got %v", err)
	}
}
