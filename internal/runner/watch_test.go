package runner

import (
	"context"
	"os/exec"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/freezer/checkpoint"
	"github.com/lockerd/lockerd/internal/batch"
)

// If SIGTERM comes to lockersh twice during a regular checkpoint, the command gets SIGTERM. No
// other checkpoint begins, even if the current one can no longer be given up.
func TestSecondDrainEndsTheCommand(t *testing.T) {
	for name, a := range map[string]attempt{
		"given up": {err: context.Canceled},
		"complete": {report: &checkpoint.Report{Manifest: &checkpoint.Manifest{}}},
	} {
		c := exec.Command("sleep", "1000")
		c.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
		if err := c.Start(); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() {
			_ = c.Process.Kill()
			_ = c.Wait()
		})
		ctx, cancel := context.WithCancel(t.Context())
		r := &runner{root: c.Process.Pid, state: saving, why: batch.Save, cancel: cancel}
		r.handleSignal(batch.Drain)
		if ctx.Err() != nil {
			t.Errorf("%s: the first signal gave the checkpoint up", name)
		}
		r.handleSignal(batch.Drain)
		if ctx.Err() == nil {
			t.Errorf("%s: the second signal did not give the checkpoint up", name)
		}
		r.finished(a)
		if r.state != running || !r.toldToEnd {
			t.Fatalf("%s: got state %d, told to end %v; want %d, true", name, r.state, r.toldToEnd, running)
		}
		if err := c.Wait(); err == nil || err.Error() != "signal: terminated" {
			t.Errorf("%s: the command ended with %v, want SIGTERM", name, err)
		}
	}
}

// A command that was told to end may be deleting its files. A checkpoint of that state must not
// become the newest one.
func TestNoCheckpointAfterTheCommandWasToldToEnd(t *testing.T) {
	for name, signals := range map[string][]syscall.Signal{
		"the lock is lost": {syscall.SIGTERM},
		"a drain fails":    {batch.Drain, batch.Drain},
	} {
		const noProcess = 1 << 30
		r := &runner{root: noProcess, state: saving, why: batch.Save, cancel: func() {}, series: &series{}, overdue: true}
		r.Every = time.Second
		for _, s := range signals {
			r.handleSignal(s)
		}
		r.finished(attempt{err: context.Canceled})
		if r.state != running || r.overdue || r.nextTime != nil {
			t.Errorf("%s: got state %d, overdue %v, timer %v; want %d and no planned checkpoint", name, r.state, r.overdue, r.nextTime, running)
		}
	}
}

func TestInterruptPostponesTheNextCheckpoint(t *testing.T) {
	for s, postpones := range map[syscall.Signal]bool{syscall.SIGINT: true, syscall.SIGQUIT: false, syscall.SIGUSR1: false} {
		const noProcess = 1 << 30
		planned := make(chan time.Time)
		r := &runner{root: noProcess, series: &series{}, nextTime: planned, overdue: true}
		r.Every = time.Hour
		r.handleSignal(s)
		if r.nextTime == nil || (r.nextTime != planned) != postpones || r.overdue == postpones {
			t.Errorf("%v: got timer %v (before: %v), overdue %v; want postponed %v", s, r.nextTime, planned, r.overdue, postpones)
		}
	}
}
