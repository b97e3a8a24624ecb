package runner

import (
	"context"
	"os/exec"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/lockerd/lockerd/freezer/checkpoint"
	"github.com/lockerd/lockerd/internal/holding/batch"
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
	for s, want := range map[syscall.Signal]time.Duration{syscall.SIGINT: time.Hour, syscall.SIGQUIT: time.Second, syscall.SIGUSR1: time.Second} {
		synctest.Test(t, func(t *testing.T) {
			const noProcess = 1 << 30
			givenUp := false
			r := &runner{root: noProcess, state: saving, why: batch.Save, cancel: func() { givenUp = true }, series: &series{}, overdue: true}
			r.Every = time.Hour
			r.schedule(time.Second)
			began := time.Now()
			r.handleSignal(s)
			if got := (<-r.nextTime).Sub(began); got != want {
				t.Errorf("%v: the next checkpoint is due after %v, want %v", s, got, want)
			}
			if interrupt := s == syscall.SIGINT; givenUp != interrupt || r.overdue == interrupt {
				t.Errorf("%v: got given up %v and overdue %v, want %v and %v", s, givenUp, r.overdue, interrupt, !interrupt)
			}
		})
	}
}
