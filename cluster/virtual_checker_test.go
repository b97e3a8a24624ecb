package cluster

import (
	"fmt"
	"math"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/lockerd/lockerd/fsm/schema"
)

// grant is a hold as its client knows it. It begins when the client is told of the grant. It
// ends when the client asks for the release, or is told that the hold has ended.
type grant struct {
	fence       schema.Fence
	queueNumber schema.QueueNumber // the ticket of the wait before the grant, if known
	who         string
	locks       []string
	mode        schema.Mode
	slots       uint32
	limit       time.Duration
	asked       time.Time // the time of the first request
	held        bool
	mayLose     string // why the hold may end before its owner releases it; empty if it may not
	lost        bool
	leaving     bool     // the client has asked for the release
	suspect     []string // facts that can be true only if this hold had already ended
}

// checker looks at the answers and events that clients get. It reports those that a correct
// lock service would never send.
type checker struct {
	t       *testing.T
	seed    uint64
	stop    chan struct{} // closed at the first error
	mu      sync.Mutex
	byFence map[schema.Fence]*grant
	list    []*grant
	bad     int
	away    map[schema.QueueNumber][]awaySpan // when the node of a waiter was disconnected
	ended   map[string]schema.Fence           // by lock: the fence of the latest exclusive hold that a client has asked to release
	count   map[string]int
}

func newChecker(t *testing.T, seed uint64) *checker {
	return &checker{
		t: t, seed: seed, stop: make(chan struct{}),
		byFence: make(map[schema.Fence]*grant), away: make(map[schema.QueueNumber][]awaySpan), ended: make(map[string]schema.Fence), count: make(map[string]int),
	}
}

// awaySpan is a time in which a waiter may be passed over, because its node is disconnected. The
// grants of that time have the fences in (from, to].
type awaySpan struct{ from, to schema.Fence }

// watch reads a node's events until they end, and notes which waiters may be passed over.
func (c *checker) watch(events <-chan schema.Event) {
	last, open := schema.Fence(0), make(map[schema.QueueNumber]int)
	for e := range events {
		c.mu.Lock()
		switch e.Kind {
		case schema.EventGranted:
			last = e.Fence
		case schema.EventAway:
			open[e.QueueNumber] = len(c.away[e.QueueNumber])
			c.away[e.QueueNumber] = append(c.away[e.QueueNumber], awaySpan{from: last, to: math.MaxUint64})
		case schema.EventBack:
			if i, ok := open[e.QueueNumber]; ok {
				c.away[e.QueueNumber][i].to = last
				delete(open, e.QueueNumber)
			}
		}
		c.mu.Unlock()
	}
}

// passed reports whether a ticket could be passed over when fence f was granted.
func (c *checker) passed(t schema.QueueNumber, f schema.Fence) bool {
	return slices.ContainsFunc(c.away[t], func(s awaySpan) bool { return f > s.from && f <= s.to })
}

func (c *checker) errorf(format string, args ...any) {
	c.bad++
	if c.bad == 1 {
		close(c.stop)
	}
	if c.bad < 8 {
		c.t.Errorf("seed %d: "+format, append([]any{c.seed}, args...)...)
	}
}

func (c *checker) fail(format string, args ...any) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.errorf(format, args...)
}

// tally counts something for the log of the test.
func (c *checker) tally(what string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.count[what]++
}

// overlap returns a lock that both grants have, or "".
func overlap(a, b *grant) string {
	for _, name := range a.locks {
		if slices.Contains(b.locks, name) {
			return name
		}
	}
	return ""
}

// told notes that a client was told of a grant, and returns the grant. The client may be told
// of the same grant again, if it repeats its request.
func (c *checker) told(who string, a schema.Acquire, asked time.Time, fence schema.Fence, queueNumber schema.QueueNumber, locks []string) *grant {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.count["granted"]++
	if g := c.byFence[fence]; g != nil {
		if g.who != who || !slices.Equal(g.locks, locks) {
			c.errorf("fence %d was granted to %s for %v and to %s for %v", fence, g.who, g.locks, who, locks)
		}
		g.held = !g.leaving && !g.lost // a late event of an earlier request must not bring back a hold that has ended
		return g
	}
	g := &grant{
		fence: fence, queueNumber: queueNumber, who: who, locks: locks, mode: a.Mode, slots: a.Slots,
		limit: time.Duration(a.Limit) * time.Millisecond, asked: asked, held: true,
	}
	if fence == 0 || len(locks) == 0 || a.Choice == schema.All && len(locks) != len(a.Locks) || a.Choice == schema.Any && len(locks) != 1 {
		c.errorf("%s: granted %v with fence %d for %+v", who, locks, fence, a)
	}
	if a.Limit != 0 {
		g.mayLose = "limit"
	}
	for _, l := range locks {
		if !slices.Contains(a.Locks, l) {
			c.errorf("%s: granted %s, asked for %v", who, l, a.Locks)
		}
		if last := c.ended[l]; last > fence && a.Mode == schema.Exclusive {
			g.suspect = append(g.suspect, fmt.Sprintf("the client was told after the release of fence %d of %s", last, l))
		}
	}
	sharers := make(map[string]int)
	for _, h := range c.list {
		l := ""
		if h.held {
			l = overlap(h, g)
		}
		if l == "" {
			continue
		}
		if h.mode == g.mode && g.mode == schema.Shared {
			continue
		}
		if h.mode == g.mode && g.mode == schema.Slots && h.slots == g.slots {
			if sharers[l]++; sharers[l] < int(g.slots) {
				continue
			}
		}
		// The two holds conflict, so the older one must have ended without a release. Only note
		// that suspicion here. Later, c.released reports an error if an exclusive hold turns out to
		// be still there. c.conclude reports an error if nothing but its owner's release could have
		// ended the hold.
		older, newer := h, g
		if g.fence < h.fence {
			older, newer = g, h
		}
		older.suspect = append(older.suspect, fmt.Sprintf("%s was told of fence %d of %s", newer.who, newer.fence, l))
	}
	c.byFence[fence] = g
	c.list = append(c.list, g)
	return g
}

// releasing notes that a client is about to release its hold.
func (c *checker) releasing(g *grant) {
	c.mu.Lock()
	defer c.mu.Unlock()
	g.held, g.leaving = false, true
	if g.mode == schema.Exclusive {
		for _, l := range g.locks {
			c.ended[l] = max(c.ended[l], g.fence)
		}
	}
}

// released notes the answer to a release. The parameter held says whether the hold was still
// there.
func (c *checker) released(g *grant, held bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	g.held = false
	switch {
	case !held && !g.lost:
		c.lose(g, "it had ended before its owner released it")
	case held && len(g.suspect) > 0 && g.mode == schema.Exclusive:
		c.errorf("%s held fence %d of %v until its own release, but %v", g.who, g.fence, g.locks, g.suspect)
	}
}

// losing notes that from now on a hold may end before its owner releases it.
func (c *checker) losing(g *grant, why string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if g.mayLose == "" {
		g.mayLose = why
	}
}

// toldEnd notes that a client was told that its hold has ended.
func (c *checker) toldEnd(g *grant, e schema.Event) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.count["lost: "+e.Cause.String()]++
	// The table counts time in whole milliseconds, so a difference of 1 ms is not an error.
	if e.Cause == schema.CauseLimit && time.Since(g.asked) < g.limit-time.Millisecond {
		c.errorf("%s: the limit of %v ended the hold %v after the request", g.who, g.limit, time.Since(g.asked))
	}
	if g.leaving && e.Cause == schema.CauseNone {
		return // the node missed the release, and noticed only that the hold had ended
	}
	c.lose(g, fmt.Sprintf("its client was told %v %v", e.Kind, e.Cause))
}

func (c *checker) lose(g *grant, how string) {
	g.held, g.lost = false, true
	if g.mayLose == "" {
		c.errorf("%s lost fence %d of %v, which only its owner may end: %s", g.who, g.fence, g.locks, how)
	}
}

// live returns a hold that a client still has, or nil. If skip is 0, it returns the latest such
// hold; if skip is 1, the hold before that, and so on.
func (c *checker) live(skip int) *grant {
	c.mu.Lock()
	defer c.mu.Unlock()
	for i := len(c.list) - 1; i >= 0; i-- {
		if g := c.list[i]; g.held {
			if skip--; skip < 0 {
				return g
			}
		}
	}
	return nil
}

// firm reports whether g is held, and only its owner may end it.
func (c *checker) firm(g *grant) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return g.held && g.mayLose == ""
}

// conclude makes the checks that are possible only after everything has ended.
func (c *checker) conclude() {
	c.mu.Lock()
	defer c.mu.Unlock()
	before := make(map[string][]*grant)
	slices.SortFunc(c.list, func(a, b *grant) int { return int(int64(a.fence) - int64(b.fence)) })
	for _, g := range c.list {
		if g.held {
			c.errorf("%s still holds fence %d of %v", g.who, g.fence, g.locks)
		}
		if len(g.suspect) > 0 && g.mayLose == "" {
			c.errorf("%s had fence %d of %v, which only its owner may end, but %v", g.who, g.fence, g.locks, g.suspect)
		}
		if g.queueNumber == 0 || g.mode != schema.Exclusive || len(g.locks) != 1 {
			continue
		}
		// Exclusive waiters get a lock in the order of their tickets, while their nodes are
		// connected.
		for _, b := range before[g.locks[0]] {
			if b.queueNumber > g.queueNumber && !c.passed(g.queueNumber, b.fence) {
				c.errorf("%s: ticket %d got fence %d, but the later ticket %d got the lock before it, with fence %d", g.locks[0], g.queueNumber, g.fence, b.queueNumber, b.fence)
			} else if b.queueNumber > g.queueNumber {
				c.count["passed"]++
			}
		}
		before[g.locks[0]] = append(before[g.locks[0]], g)
	}
}
