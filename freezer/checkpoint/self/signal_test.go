package self

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/test/testenv"
)

// If forward cannot examine a process, it says so. Otherwise the signal would go to another process,
// or the command would be saved without a word at a moment that does not suit it.
func TestForwardReportsALackOfDescriptors(t *testing.T) {
	testenv.Need(t, testenv.SignalMasks)
	const variable = "LOCKERD_TEST_FREE_DESCRIPTORS"
	var free int
	if _, err := fmt.Sscan(os.Getenv(variable), &free); err != nil {
		// The limit applies to a whole process, so each case runs in a child. With one free
		// descriptor, forward can open the pidfd, but cannot read /proc.
		for free := range 2 {
			cmd := exec.Command(os.Args[0], "-test.v", "-test.run=^"+t.Name()+"$")
			cmd.Env = append(os.Environ(), fmt.Sprint(variable, "=", free))
			if out, err := cmd.CombinedOutput(); err != nil {
				t.Errorf("%d free descriptors: %v\n%s", free, err, out)
			}
		}
		return
	}
	if err := unix.Setrlimit(unix.RLIMIT_NOFILE, &unix.Rlimit{Cur: 64, Max: 64}); err != nil {
		t.Fatal(err)
	}
	var last int
	for {
		fd, err := unix.Dup(1)
		if err != nil {
			break
		}
		last = fd
	}
	defer unix.Close(last - 1) // go test -cover needs descriptors at the end
	defer unix.Close(last - 2)
	if free == 1 {
		_ = unix.Close(last)
	}
	if sent, err := forward(os.Getpid(), SIGCKPT); sent || !errors.Is(err, syscall.EMFILE) {
		t.Errorf("got sent %t, error %v; want %v", sent, err, syscall.EMFILE)
	}
}

func TestForwardIgnoresAnEndedProcess(t *testing.T) {
	if sent, err := forward(1<<22, SIGCKPT); sent || err != nil { // no pid reaches PID_MAX_LIMIT: proc(5)
		t.Errorf("got sent %t, error %v; want neither", sent, err)
	}
}
