package runner

import (
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/lockerd/lockerd/freezer/checkpoint"
)

func TestCommandSurvivesHangupAndQuit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const noProcess = 1 << 30
		r := &runner{root: noProcess, cancel: func() {}}
		expect := func(when string, want bool) {
			t.Helper()
			if got := r.toldToEnd || r.hint.counts(time.Minute); got != want {
				t.Errorf("%s: got cut short %v, want %v", when, got, want)
			}
		}
		good := attempt{report: &checkpoint.Report{Manifest: &checkpoint.Manifest{}}}
		r.handleSignal(syscall.SIGHUP)
		r.finished(good)
		expect("one checkpoint after HUP", true)
		r.finished(good)
		expect("two checkpoints after HUP", false)
		r.handleSignal(syscall.SIGQUIT)
		time.Sleep(time.Minute - time.Second)
		expect("soon after QUIT", true)
		time.Sleep(time.Second)
		expect("a minute after QUIT", false)
		r.handleSignal(syscall.SIGINT)
		time.Sleep(time.Hour)
		expect("long after INT", true)
	})
}
