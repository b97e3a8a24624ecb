package pidfd

import (
	"os/exec"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"
)

func TestOnlyTheMeantProcessIsSignalledWithAndWithoutPidfds(t *testing.T) {
	t.Cleanup(func() { SystemOpen = unix.PidfdOpen })
	for _, refusal := range []error{nil, unix.ENOSYS, unix.EPERM, unix.EMFILE, unix.EINVAL} {
		if refusal != nil {
			SystemOpen = func(int, int) (int, error) { return -1, refusal }
		}
		child := exec.CommandContext(t.Context(), "sleep", "60")
		err := child.Start()
		if err != nil {
			t.Fatal(err)
		}
		pid := child.Process.Pid
		h := Open(pid)
		if h.Ended() {
			t.Fatalf("refusal %v: a living process counts as ended", refusal)
		}
		_ = Signal(pid, syscall.SIGKILL, func() bool { return false })
		earlier := &Handle{pid: pid, fd: -1, start: 1}
		_ = earlier.Signal(syscall.SIGKILL)
		err = h.Signal(syscall.SIGUSR1)
		if err != nil {
			t.Fatalf("refusal %v: %v", refusal, err)
		}
		h.Await() // returns for a zombie
		h.Close()
		_ = child.Wait()
		if got := child.ProcessState.Sys().(syscall.WaitStatus).Signal(); got != syscall.SIGUSR1 {
			t.Errorf("refusal %v: the process ended by %q, want SIGUSR1", refusal, got)
		}
		for _, none := range []int{pid, 0, -1} {
			err = Signal(none, 0, func() bool { return true })
			if err != unix.ESRCH {
				t.Errorf("refusal %v: a signal to %d gave %v, want ESRCH", refusal, none, err)
			}
		}
	}
}
