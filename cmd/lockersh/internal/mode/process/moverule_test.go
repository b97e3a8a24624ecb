package process

import (
	"os"
	"os/signal"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cmd/lockersh/internal/shtest"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/pidprobe"
)

// The test's own process is the script. A needless warning would come as SIGUSR1, before the next SIGUSR2.
func TestAScriptIsWarnedOnceWheneverItsLockMayMove(t *testing.T) {
	self, err := pidprobe.Lookup(int32(os.Getpid()))
	if err != nil {
		t.Fatal(err)
	}
	got := make(chan os.Signal, 8)
	signal.Notify(got, syscall.SIGUSR1, syscall.SIGUSR2)
	defer signal.Stop(got)
	w := &ruleWatch{ruleOrder: &ruleOrder{Shells: lineage{self}}, children: newChildren(nil)}
	moved := fateReport{fate: fateLost, moved: true}
	for _, step := range []struct {
		name   string
		left   time.Duration
		report fateReport
		warns  bool
	}{
		{"the servers answer", time.Hour, fateReport{}, false},
		{"an outage", 0, fateReport{}, true},
		{"it goes on", 0, fateReport{}, false},
		{"the servers are back", time.Hour, fateReport{}, false},
		{"a second outage", 0, fateReport{}, true},
		{"a move after the warning", 0, moved, false},
		{"a move while the clock stood still", time.Hour, moved, true},
	} {
		w.signal = syscall.SIGUSR1
		if step.warns {
			w.signal = syscall.SIGUSR2
		}
		w.deadline.Store(int64(locker.Clock() + step.left))
		w.warnAtDeadline()
		w.warnOfMove(step.report)
		if !step.warns {
			continue
		}
		select {
		case sig := <-got:
			if sig != syscall.SIGUSR2 {
				t.Fatalf("a needless warning came before %s", step.name)
			}
		case <-time.After(shtest.TestTimeout):
			t.Fatalf("no warning at %s", step.name)
		}
	}
}
