package propose

import (
	"sync"
	"time"

	"github.com/lockerd/lockerd/fsm/schema"
)

// stallTime is the most that one commit adds to the replicated time. The rest of a longer one is left out, as an
// election is, because renewals and the results of roll calls wait behind it. It must be shorter than a silent
// holder's time to return.
const stallTime = 2 * time.Second

// A termClock counts the replicated time during one term.
type termClock struct {
	base schema.Millis // the table's time when the term began
	from time.Time     // when the term began, on the monotonic clock

	mu       sync.Mutex
	stallsAt time.Time     // for the commit that is under way; zero without one
	stalled  time.Duration // what earlier commits have left out
}

// Now returns the replicated time. It never goes back, and never runs faster than this leader's clock.
func (c *termClock) Now() schema.Millis {
	c.mu.Lock()
	defer c.mu.Unlock()
	at := time.Now()
	if !c.stallsAt.IsZero() && at.After(c.stallsAt) {
		at = c.stallsAt
	}
	return c.base + schema.Millis((at.Sub(c.from)-c.stalled)/time.Millisecond)
}

func (c *termClock) beginCommit() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.stallsAt = time.Now().Add(stallTime)
}

func (c *termClock) endCommit() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.stalled += max(time.Since(c.stallsAt), 0)
	c.stallsAt = time.Time{}
}

// Base returns the table's time at the start of the term.
func (c *termClock) Base() schema.Millis { return c.base }

// AdvanceBase adds a millisecond, which must really have passed. Call it only before StartClock.
func (c *termClock) AdvanceBase() { c.base++ }

// StartClock lets the replicated time run from now on. Call it before any other goroutine uses the proposer.
func (c *termClock) StartClock() { c.from = time.Now() }

// ClockStarted returns the time of the call of StartClock.
func (c *termClock) ClockStarted() time.Time { return c.from }
