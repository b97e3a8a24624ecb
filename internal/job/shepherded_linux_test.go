package job

import (
	"os/exec"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/holding/jobtree"
	"github.com/lockerd/lockerd/internal/host/procfs"
)

// A batch system stops and continues all processes of a job. The wrapper then learns of the shepherd's
// stop when that stop is over.
func TestOldNewsOfAStoppedShepherdLeavesTheCommandRunning(t *testing.T) {
	const stopped, continued = syscall.WaitStatus(syscall.SIGSTOP<<8 | 0x7f), syscall.WaitStatus(0xffff)
	sleeper := func() int {
		cmd := exec.CommandContext(t.Context(), "sleep", "600")
		err := cmd.Start()
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = cmd.Wait() })
		return cmd.Process.Pid
	}
	for _, late := range []bool{false, true} {
		j := newJob(Options{})
		d, err := newDeadline()
		if err != nil {
			t.Fatal(err)
		}
		defer d.close()
		j.pid, j.command, j.deadline = sleeper(), sleeper(), d
		if late {
			d.extend(1, false)
		}
		s := newSupervisor(j, newDriver(j, jobtree.Terms{}))
		s.phase = phaseRunning
		s.shepherdChanged(stopped)
		s.shepherdChanged(continued)
		pending, _ := procfs.Of(j.command).Signals("ShdPnd")
		if inMask(pending, syscall.SIGSTOP) || isStopped(j.command) {
			t.Errorf("deadline passed: %v: the command stays stopped", late)
		}
	}
}

// The wrapper goes on from the times that its shepherd has reported, and makes its driver at another moment.
func TestDriversShareTheirClock(t *testing.T) {
	var before, after unix.Timespec
	errBefore := unix.ClockGettime(unix.CLOCK_MONOTONIC, &before)
	now := newDriver(newJob(Options{}), jobtree.Terms{}).Now()
	errAfter := unix.ClockGettime(unix.CLOCK_MONOTONIC, &after)
	if errBefore != nil || errAfter != nil || now < time.Duration(before.Nano()) || now > time.Duration(after.Nano()) {
		t.Errorf("the driver's clock says %d, between %d and %d; errors: %v, %v", now, before.Nano(), after.Nano(), errBefore, errAfter)
	}
}
