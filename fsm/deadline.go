package fsm

import "github.com/lockerd/lockerd/fsm/schema"

const noTimer = -1

// timer is one element of Machine.deadlines. Invariant: deadlines[i].claim.timer == i.
type timer struct {
	at    schema.Millis
	fence schema.Fence // many deadlines are equal, and the way through the claim misses the cache
	claim *claim
}

func (c *claim) timerAt(at schema.Millis) timer { return timer{at, c.hold.Fence, c} }

func (t timer) before(u timer) bool {
	return t.at < u.at || t.at == u.at && t.fence < u.fence
}

func (t timer) movedTo(i int) { t.claim.timer = int32(i) }

// fanOut keeps the heap flat. Each renewal moves a timer through all levels, and each level misses the cache.
func (timer) fanOut() int { return 8 }

// firstDeadline returns the hold that expires first, or nil, and its deadline.
func (m *View) firstDeadline() (schema.Millis, *claim) {
	if len(m.deadlines) == 0 {
		return 0, nil
	}
	return m.deadlines[0].at, m.deadlines[0].claim
}

// postpone moves the timer of a hold whose deadline may have become later.
func (m *Machine) postpone(c *claim) {
	switch at, ok := c.hold.Deadline(); {
	case c.timer == noTimer:
	case ok:
		m.deadlines[c.timer].at = at
		m.deadlines.fix(int(c.timer))
	default:
		m.deadlines.remove(int(c.timer))
		c.timer = noTimer
	}
}
