package locker

import (
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/conn/clienthost"
)

// The table ignores a report whose turn is not higher than the last one.
func TestPinPrevailsWithinOneStepOfTheClock(t *testing.T) {
	now, pinned := time.Hour, false
	o := Options{Failover: time.Minute, Simulated: &clienthost.Process{Clock: func() time.Duration { return now }}}
	o.Hooks.Pinned = func() bool { return pinned }
	before := (&hold{l: &Locker{opts: o}}).pin()
	pinned = true
	pin := (&hold{l: &Locker{opts: o}}).pin()
	now, pinned = now+time.Millisecond, false
	after := (&hold{l: &Locker{opts: o}}).pin()
	if pin.Turn <= before.Turn || after.Turn <= pin.Turn {
		t.Errorf("the turns do not rise: %+v, %+v, %+v", before, pin, after)
	}
}
