package jobtree_test

import (
	"strings"
	"syscall"
	"testing"

	"github.com/lockerd/lockerd/internal/holding/jobtree"
	"github.com/lockerd/lockerd/internal/holding/jobtree/jobtreetest"
)

// SIGALRM stands in for SIGKILL, so the status that sudo gives afterwards does not say that the work is done.
func TestCommandCountsAsKilledAfterItsAlarm(t *testing.T) {
	const killed, exited3 = syscall.WaitStatus(syscall.SIGKILL), syscall.WaitStatus(3 << 8)
	for script, want := range map[string]syscall.WaitStatus{
		"lose; wait 1999ms; exit 2 3": exited3,
		"lose; wait 2s; exit 2 3":     killed,
		"lose; wait 2s; exit 2 0":     killed,
	} {
		sudo := jobtreetest.Process{Process: jobtree.Process{Relays: true}, Stubborn: true}
		h := newHost(termsOf(func(string) bool { return false }), sudo, func(jobtree.Action) {})
		for line := range strings.SplitSeq(script, ";") {
			h.play(t, strings.Fields(line))
		}
		if got := h.Rules.Status; got != want {
			t.Errorf("%s: the wait status is %#x, want %#x", script, got, want)
		}
	}
}
