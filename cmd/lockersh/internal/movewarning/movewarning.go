// Package movewarning decides when a script is signalled because the move-after of a lock rule may move its lock.
// A script may outlive a warning and keep its lock, so it is warned once in each outage.
package movewarning

import (
	"sync/atomic"
	"time"

	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/rules/holdtime"
)

// Interval is the longest time between two calls of [Warner.WarnIfDue], because a timer stands still while the host sleeps.
const Interval = time.Second

// A Warner follows one hold. Only Renewed may be called from another goroutine.
type Warner struct {
	MoveAfter time.Duration
	Signal    func()

	termEnd    atomic.Int64 // on locker.Clock
	warned     bool
	warnedTerm int64 // termEnd at the last warning
}

// Renewed is the hook locker.Hooks.Renewed.
func (w *Warner) Renewed(until time.Duration) { w.termEnd.Store(int64(until)) }

// WarnIfDue warns if the hold's deadline has passed. It returns the time until it must be called again.
func (w *Warner) WarnIfDue() time.Duration {
	termEnd := w.termEnd.Load()
	left := time.Duration(termEnd) - holdtime.Terms{Failover: w.MoveAfter}.Margin() - locker.Clock()
	if left <= 0 {
		w.Warn()
		return Interval
	}
	if termEnd != w.warnedTerm {
		w.warned = false
	}
	return min(left, Interval)
}

// Warn signals the script, unless it has been warned in this outage. Call it if the lock has moved before the
// deadline, as when the clock of a virtual machine has stood still.
func (w *Warner) Warn() {
	if !w.warned {
		w.warned, w.warnedTerm = true, w.termEnd.Load()
		w.Signal()
	}
}

// HasWarned reports whether the script has been warned in this outage.
func (w *Warner) HasWarned() bool { return w.warned }
