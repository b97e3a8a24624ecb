//go:build linux

package pidprobe

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/internal/test/testenv"
)

// TestNamesItself is the process that inTimeNamespace starts.
func TestNamesItself(t *testing.T) {
	if os.Getenv("PIDPROBE_NAME_SELF") == "" {
		t.Skip("only other tests run it")
	}
	p, err := Lookup(int32(os.Getpid()))
	raw, _ := procfs.Self.Stat()
	fmt.Println(p.PID, p.Start, raw.Start, err)
	_, _ = os.Stdin.Read(make([]byte, 1))
}

// inTimeNamespace starts a process whose clock is shifted. It returns the process as that names itself, and as
// earlier releases have named it.
func inTimeNamespace(t *testing.T, offset string) (p, earlier Process) {
	testenv.NeedRoot(t, "it needs a new time namespace")
	if _, err := procfs.Self.Namespace("time"); err != nil {
		t.Skip("the kernel has no time namespaces")
	}
	// unshare(1) can only set whole seconds.
	const script = `import ctypes, os, sys
assert ctypes.CDLL(None).unshare(0x80) == 0
with open("/proc/self/timens_offsets", "w") as f: f.write("boottime " + sys.argv[1])
os.spawnv(os.P_WAIT, sys.argv[2], sys.argv[2:])`
	cmd := exec.Command("python3", "-c", script, offset, os.Args[0], "-test.run=^TestNamesItself$")
	cmd.Env = append(os.Environ(), "PIDPROBE_NAME_SELF=1")
	stdin, _ := cmd.StdinPipe()
	stdout, _ := cmd.StdoutPipe()
	if err := cmd.Start(); err != nil {
		t.Skip(err)
	}
	t.Cleanup(func() { stdin.Close(); _ = cmd.Wait() })
	line, _ := bufio.NewReader(stdout).ReadString('\n')
	if _, err := fmt.Sscan(line, &p.PID, &p.Start, &earlier.Start); err != nil || p.Start == 0 {
		t.Fatalf("the process in the namespace says %q: %v", line, err)
	}
	earlier.PID = p.PID
	return p, earlier
}

func TestAShiftedClockEndsNoProcess(t *testing.T) {
	for _, offset := range []string{"1000 0", "-2 0", "77 4999999", "77 5000001", "-2 999999999"} {
		t.Run(offset, func(t *testing.T) {
			p, earlier := inTimeNamespace(t, offset)
			if got := Check(p); got != Alive {
				t.Errorf("the process is %v", got)
			}
			if got := Check(earlier); got != Unknown {
				t.Errorf("as an earlier release names it, the process is %v", got)
			}
			w, err := NewWatcher(func(p Process) { t.Errorf("%v is reported dead", p) }, nil)
			if err != nil {
				t.Fatal(err)
			}
			defer w.Close()
			err = errors.Join(w.Watch(p), w.Watch(earlier), w.Doubt(p))
			if err != nil || !errors.Is(w.Doubt(earlier), ErrUnsure) {
				t.Errorf("got %v, and for the earlier name the doubt %v", err, w.Doubt(earlier))
			}
		})
	}
}

func TestOnlyALaterProcessIsYoungerThanTheQuestion(t *testing.T) {
	before := time.Now().Add(-time.Second)
	cmd := exec.Command("sleep", "1000")
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	defer func() { _ = cmd.Process.Kill(); _ = cmd.Wait() }()
	after := time.Now()
	p, err := Lookup(int32(cmd.Process.Pid))
	if err != nil || p.youngerThan(time.Since(after)) || !p.youngerThan(time.Since(before)) {
		t.Errorf("process %v (%v) did not start between the two times", p, err)
	}
}

func TestServerDoesNotAnswerForALaterProcess(t *testing.T) {
	conn, err := Listen(t.Context(), "127.0.0.1", 0)
	if err != nil {
		t.Fatal(err)
	}
	s, err := NewServer(conn, ServerConfig{})
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	served := make(chan error)
	go func() { served <- s.Serve(ctx) }()
	defer func() { cancel(); <-served }()
	c := Client{Port: uint16(s.Addr().Port), Since: time.Now().Add(-24 * time.Hour)}
	if err := c.AwaitDeath(ctx, "127.0.0.1", int32(os.Getpid())); err != nil {
		t.Errorf("the wait for yesterday's process with our pid goes on: %v", err)
	}
}
