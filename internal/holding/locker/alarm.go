package locker

import "time"

// alarm is a timer for deadlines that are usually postponed before they pass. Postponing costs
// nothing, because the alarm may ring too early. Its owner then checks the time, and sets it again.
type alarm struct {
	rings chan struct{}
	timer *time.Timer
	at    time.Time // when the timer fires; zero once the owner has heard it
}

// newAlarm returns an alarm that rings after d.
func newAlarm(d time.Duration) alarm {
	rings := make(chan struct{}, 1)
	return alarm{rings: rings, at: time.Now().Add(d), timer: time.AfterFunc(d, func() {
		select {
		case rings <- struct{}{}:
		default:
		}
	})}
}

// ringBy makes the alarm ring at t, or sooner. It ignores the zero time.
func (a *alarm) ringBy(t time.Time) {
	if !t.IsZero() && (a.at.IsZero() || t.Before(a.at)) {
		a.at = t
		a.timer.Reset(time.Until(t))
	}
}

// heard must follow each receive from rings.
func (a *alarm) heard() { a.at = time.Time{} }

// hasPassed reports whether there is a deadline, and it has passed.
func hasPassed(deadline time.Time) bool { return !deadline.IsZero() && time.Until(deadline) <= 0 }
