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

func TestOnlyACopyOfTheUsersTermLeavesTheLastCheckpointRunning(t *testing.T) {
	for name, c := range map[string]struct {
		delay         time.Duration
		lost, givenUp bool
	}{
		"a copy":                  {delay: batch.TermSpread / 2},
		"an announced loss":       {lost: true, givenUp: true},
		"a loss without lockersh": {delay: batch.TermSpread, givenUp: true},
	} {
		pair, err := syscall.Socketpair(syscall.AF_UNIX, syscall.SOCK_DGRAM|syscall.SOCK_CLOEXEC, 0)
		if err == nil && c.lost {
			_, err = syscall.Write(pair[0], []byte("lost"))
		}
		if err != nil {
			t.Fatal(err)
		}
		synctest.Test(t, func(t *testing.T) {
			givenUp := false
			r := &runner{state: saving, why: batch.Save, cancel: func() { givenUp = true }, series: &series{}, warnings: warnings{fd: pair[1]}}
			r.handleSignal(batch.Drain)
			time.Sleep(c.delay)
			r.handleSignal(syscall.SIGTERM)
			if givenUp != c.givenUp || (r.nextSignal == 0) != c.givenUp || !r.toldToEnd {
				t.Errorf("%s: got given up %v, next signal %d, told to end %v", name, givenUp, r.nextSignal, r.toldToEnd)
			}
		})
		_, _ = syscall.Close(pair[0]), syscall.Close(pair[1])
	}
}

// A checkpoint ends a sleep or a poll of the job early.
func TestJobThatIsSavedOnlyForMovesGetsNoCheckpointUnasked(t *testing.T) {
	r := &runner{series: &series{}, Job: batch.Job{MovesOnly: true}, cancel: func() {}}
	r.scheduleFirst()
	r.state, r.why = saving, batch.SaveAndEnd
	r.finished(attempt{err: syscall.ENOSPC, kills: true})
	if r.state != running || r.nextTime != nil {
		t.Errorf("after its start and a failed move, got state %d and timer %v; want %d and no planned checkpoint", r.state, r.nextTime, running)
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

func TestAListedStatusIsTheEndOfAJobThatNobodyHasToldToEnd(t *testing.T) {
	const exit = 1 << 8 // see wait(2)
	for name, c := range map[string]struct {
		status syscall.WaitStatus
		told   syscall.Signal
		killed bool
	}{
		"an error":              {status: 3 * exit},
		"a listed status":       {status: 141 * exit},
		"after a harmless hint": {status: 141 * exit, told: syscall.SIGUSR1},
		"another status":        {status: 137 * exit, killed: true},
		"the signal itself":     {status: syscall.WaitStatus(syscall.SIGTERM), killed: true},
		"after SIGTERM":         {status: 143 * exit, told: syscall.SIGTERM, killed: true},
		"after SIGHUP":          {status: 141 * exit, told: syscall.SIGHUP, killed: true},
		"the status of a save":  {status: 169 * exit, killed: true},
		"that of a refusal":     {status: batch.ExitNotHere * exit, killed: true},
	} {
		r := &runner{state: ended, status: c.status, Job: batch.Job{Success: "24,141,143,169,171", Wait: time.Hour}}
		r.noteSignal(c.told)
		if got := r.wasKilled(); got != c.killed {
			t.Errorf("%s: got killed %v", name, got)
		}
	}
}
