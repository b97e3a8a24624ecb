package cluster

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/clientport"
	"github.com/lockerd/lockerd/fsm/schema"
)

// simRequest is one Acquire or Attach, and everything that its client is told about it.
type simRequest struct {
	client  *simClient
	node    *simNode
	a       schema.Acquire
	who     string
	asked   time.Time
	claim   *Claim
	changed chan struct{} // signalled after each event

	mu      sync.Mutex
	quiet   bool // the client ignores further events
	granted bool
	ended   bool
	waiting bool
	last    schema.Event
	g       *grant
}

// notify checks the order of the events: at most one grant, and then at most one end.
func (r *simRequest) notify(e schema.Event) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.quiet {
		return
	}
	chk := r.client.chaos.check
	if r.ended {
		chk.fail("%s by %s: got event %v %v after the request had ended by %v %v", r.who, r.node.Name(), e.Kind, e.Cause, r.last.Kind, r.last.Cause)
	}
	switch e.Kind {
	case schema.EventGranted:
		if r.granted {
			chk.fail("%s by %s: got a second grant, with fence %d", r.who, r.node.Name(), e.Fence)
		}
		r.granted, r.waiting = true, false
		r.g = chk.told(r.who, r.a, r.asked, e.Fence, e.QueueNumber, e.Locks)
	case schema.EventWithdrawn:
		if r.granted {
			chk.fail("%s by %s: withdrawn after its grant", r.who, r.node.Name())
		}
		r.ended = true
	case schema.EventSuperseded:
		r.ended = true
	case schema.EventReleased:
		r.ended = true
		if r.g != nil {
			chk.toldEnd(r.g, e)
		}
	default:
		chk.fail("%s: got unexpected event %v", r.who, e.Kind)
	}
	r.last = e
	select {
	case r.changed <- struct{}{}:
	default:
	}
}

// answered checks the answer to an Acquire.
func (r *simRequest) answered(res schema.Result) {
	r.mu.Lock()
	defer r.mu.Unlock()
	chk := r.client.chaos.check
	switch res.Code {
	case schema.Granted:
		if r.granted && r.g.fence != res.Fence {
			chk.fail("%s by %s: got an event with fence %d, and an answer with fence %d", r.who, r.node.Name(), r.g.fence, res.Fence)
		}
		if r.ended && r.last.Kind == schema.EventSuperseded {
			return
		}
		if !r.granted {
			r.granted = true
			r.g = chk.told(r.who, r.a, r.asked, res.Fence, 0, res.Locks)
			if r.ended {
				chk.toldEnd(r.g, r.last)
			}
		}
	case schema.Queued:
		if !r.a.Block {
			chk.fail("%s by %s: queued, although Block is not set", r.who, r.node.Name())
		}
		r.waiting = !r.granted && !r.ended
	case schema.Busy, schema.Refused:
		if r.granted || r.ended {
			chk.fail("%s by %s: got event %v, and answer %v", r.who, r.node.Name(), r.last.Kind, res.Code)
		}
		if res.Code == schema.Busy && r.a.Block || res.Code == schema.Refused && r.a.Mode != schema.Slots {
			chk.fail("%s by %s: got unexpected answer %v %q to %+v", r.who, r.node.Name(), res.Code, res.Reason, r.a)
		}
		r.ended = true
	default:
		chk.fail("%s by %s: got answer %v to an Acquire, after event %v %v", r.who, r.node.Name(), res.Code, r.last.Kind, r.last.Cause)
		r.ended = true
	}
}

// ignore makes the client ignore all further events, as if its connection had ended.
func (r *simRequest) ignore() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.quiet = true
}

func (r *simRequest) state() (g *grant, waiting, ended bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.g, r.waiting, r.ended
}

// end returns the event that ended the request, or an empty one.
func (r *simRequest) end() schema.Event {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.ended {
		return schema.Event{}
	}
	return r.last
}

// simClient makes one request after the other.
type simClient struct {
	chaos       *chaos
	rng         *rand.Rand
	name        string
	gen         int           // part of the owner's name; increased before the next request if mayConflict is set
	mayConflict bool          // an earlier request of this owner may still take effect
	old         []*simRequest // earlier connections that are still open
	mayUndo     bool          // a node may still undo a request of unknown outcome
}

func (c *simClient) run(ctx context.Context) {
	for ctx.Err() == nil && !c.chaos.stopping() {
		c.once(ctx)
		time.Sleep(time.Duration(c.rng.IntN(200)) * time.Millisecond)
	}
}

func (c *simClient) request() schema.Acquire {
	names := []string{"a", "b", "c", "d"}
	a := schema.Acquire{Owner: fmt.Sprintf("%s.%d", c.name, c.gen), Block: c.rng.IntN(4) > 0}
	if c.rng.IntN(2) == 0 {
		for i := range a.ID {
			a.ID[i] = byte(c.rng.Uint32())
		}
	}
	c.rng.Shuffle(len(names), func(i, j int) { names[i], names[j] = names[j], names[i] })
	a.Locks = names[:1]
	switch c.rng.IntN(10) {
	case 0:
		a.Locks, a.Choice = names[:2], schema.All
	case 1:
		a.Locks = names[:3]
	case 2, 3:
		a.Mode = schema.Shared
	case 4:
		a.Locks, a.Mode, a.Slots = []string{"s"}, schema.Slots, 2
	case 5:
		a.Limit = schema.Millis(500 + c.rng.IntN(3000))
	}
	return a
}

// ask makes a request through one node. If it returns an error, the outcome is unknown.
func (c *simClient) ask(ctx context.Context, n *simNode, a schema.Acquire, asked time.Time, timeout time.Duration) (*simRequest, error) {
	r := &simRequest{
		client: c, node: n, a: a, who: fmt.Sprintf("%s/%x", a.Owner, a.ID[:2]),
		asked: asked, changed: make(chan struct{}, 1),
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	claim, res, err := n.Acquire(ctx, a, r.notify)
	if err != nil {
		r.ignore()
		c.chaos.check.tally("unknown outcome")
		return nil, err
	}
	r.claim = claim
	c.chaos.opened(r)
	c.chaos.check.tally(res.Code.String())
	r.answered(res)
	return r, nil
}

// retry makes a request through one node after the other, until one answers.
func (c *simClient) retry(ctx context.Context, a schema.Acquire, asked time.Time) *simRequest {
	for ctx.Err() == nil {
		n := c.chaos.pick(c.rng)
		r, err := c.ask(ctx, n, a, asked, time.Hour)
		if err == nil {
			return r
		}
		c.mayConflict, c.mayUndo = true, true
		time.Sleep(time.Duration(c.rng.IntN(500)) * time.Millisecond)
	}
	return nil
}

func (c *simClient) once(ctx context.Context) {
	if c.mayConflict {
		c.gen++
		c.mayConflict, c.mayUndo = false, false
	}
	timeout := 5 * time.Minute
	if c.rng.IntN(6) == 0 {
		timeout = time.Duration(c.rng.IntN(3000)) * time.Millisecond
	}
	a := c.request()
	n := c.chaos.pick(c.rng)
	r, err := c.ask(ctx, n, a, time.Now(), timeout)
	if err != nil {
		c.mayConflict = true
		c.chaos.abandoned(n, schema.Release{Owner: a.Owner, ID: a.ID, Locks: a.Locks})
		return
	}
	if r = c.await(ctx, r); r != nil {
		c.holdAndRelease(ctx, r)
	}
	for _, old := range c.old {
		c.hangUp(old)
	}
	c.old = nil
}

// await waits for the grant. It returns nil if there is none.
func (c *simClient) await(ctx context.Context, r *simRequest) *simRequest {
	var giveUp, again <-chan time.Time
	switch c.rng.IntN(6) {
	case 0:
		giveUp = time.After(time.Duration(c.rng.IntN(2000)) * time.Millisecond)
	case 1:
		again = time.After(time.Duration(c.rng.IntN(2000)) * time.Millisecond)
	}
	for {
		g, waiting, ended := r.state()
		end := r.end()
		if end.Kind == schema.EventSuperseded {
			if !c.mayConflict {
				c.chaos.check.fail("%s by %s: superseded, although there was no later request", r.who, r.node.Name())
			}
			old := r
			if r = c.retry(ctx, r.a, r.asked); r == nil {
				return nil
			}
			old.ignore()
			continue
		}
		if g != nil {
			return r
		}
		if !waiting || ended {
			if end.Kind == schema.EventWithdrawn {
				c.chaos.check.fail("%s by %s: withdrawn by the cluster, cause %v", r.who, r.node.Name(), end.Cause)
			}
			return nil
		}
		select {
		case <-r.changed:
		case <-giveUp:
			c.giveUp(ctx, r)
			return nil
		case <-again:
			again = nil
			c.mayConflict = true
			c.chaos.check.tally("asked again")
			old := r
			old.ignore()
			if r = c.retry(ctx, r.a, r.asked); r == nil {
				return nil
			}
			c.old = append(c.old, old)
			if c.rng.IntN(2) == 0 {
				old.claim.Cancel()
			}
		case <-r.node.dead:
			c.mayConflict = true
			r.ignore()
			c.chaos.check.tally("node died under a wait")
			// The dead node may have received a grant for this request. Then the client has
			// the lock, so repeat the request to learn of the hold.
			if r = c.retry(ctx, r.a, r.asked); r == nil {
				return nil
			}
		case <-ctx.Done():
			c.chaos.check.fail("%s by %s: no grant before the end of the test: %s", r.who, r.node.Name(), c.chaos.describe(r))
			return nil
		}
	}
}

// giveUp ends a wait in one of the ways that clients have.
func (c *simClient) giveUp(ctx context.Context, r *simRequest) {
	if g, _, _ := r.state(); g != nil {
		c.chaos.check.releasing(g)
	}
	r.ignore()
	if g, _, _ := r.state(); g != nil {
		c.chaos.check.releasing(g)
	}
	release := schema.Release{Owner: r.a.Owner, ID: r.a.ID, Locks: r.a.Locks}
	if c.rng.IntN(2) == 0 {
		c.release(ctx, release)
		c.chaos.check.tally("waits released")
	}
	c.cancel(r, release)
	c.chaos.check.tally("cancelled")
}

// hangUp ends an old connection. The client has repeated its request over a new one.
func (c *simClient) hangUp(r *simRequest) {
	r.ignore()
	c.cancel(r, schema.Release{Owner: r.a.Owner, ID: r.a.ID, Locks: r.a.Locks})
}

// cancel tells the node to undo the request. The node then withdraws the waiter, or releases
// the hold. This takes a while, and cancel does not wait for it.
func (c *simClient) cancel(r *simRequest, release schema.Release) {
	c.mayConflict = true
	c.chaos.abandoned(r.node, release)
	r.claim.Cancel()
}

// release sends a Release until it is answered. If a try fails, it may still have ended the
// hold, so release returns sure = false.
func (c *simClient) release(ctx context.Context, rel schema.Release) (res schema.Result, sure bool) {
	sure = true
	for ctx.Err() == nil {
		try, cancel := context.WithTimeout(ctx, 20*time.Second)
		res, err := c.chaos.pick(c.rng).Submit(try, rel)
		cancel()
		if err == nil {
			return res, sure
		}
		if errors.Is(err, clientport.ErrUnsure) {
			c.chaos.check.tally("unsure")
		}
		sure = false
		c.mayConflict = true
		time.Sleep(time.Duration(c.rng.IntN(500)) * time.Millisecond)
	}
	return res, false
}

// holdAndRelease holds the lock for a while, and releases it.
func (c *simClient) holdAndRelease(ctx context.Context, r *simRequest) {
	g, _, _ := r.state()
	chk := c.chaos.check
	busy := time.After(time.Duration(c.rng.IntN(400)) * time.Millisecond)
	if g.limit > 0 && c.rng.IntN(2) == 0 {
		busy = time.After(g.limit + 10*time.Second) // until the limit ends the hold
	}
	if c.mayUndo {
		chk.losing(g, "an earlier request was undone")
	}
	if c.rng.IntN(5) == 0 {
		c.checkStatus(ctx, g)
	}
	attached := false
	if c.rng.IntN(6) == 0 {
		r, attached = c.attach(ctx, r, g)
		if r == nil {
			return
		}
	}
	for over := false; !over; {
		select {
		case <-busy:
			over = true
		case <-r.changed:
			_, _, ended := r.state()
			over = ended
		}
	}
	chk.releasing(g)
	if !attached && c.rng.IntN(6) == 0 {
		r.ignore()
		c.cancel(r, schema.Release{Fence: g.fence})
		return
	}
	if c.rng.IntN(6) == 0 {
		c.release(ctx, schema.Release{Owner: r.a.Owner, ID: r.a.ID, Locks: r.a.Locks})
	} else if res, sure := c.release(ctx, schema.Release{Fence: g.fence}); sure {
		chk.released(g, res.Code == schema.Done)
	}
	r.ignore()
	if c.rng.IntN(2) == 0 {
		r.claim.Forget()
	}
}

// checkStatus asks a node about a hold, and checks the answer.
func (c *simClient) checkStatus(ctx context.Context, g *grant) {
	if !c.chaos.check.firm(g) || c.mayConflict {
		return
	}
	try, cancel := context.WithTimeout(ctx, 20*time.Second)
	defer cancel()
	n := c.chaos.pick(c.rng)
	owner := fmt.Sprintf("%s.%d", c.name, c.gen)
	res, err := n.Status(try, owner, g.locks)
	if err == nil && c.chaos.check.firm(g) && (res.Code != schema.Granted || res.Fence != g.fence) {
		c.chaos.check.fail("%s holds fence %d of %v, but %s answers %+v", owner, g.fence, g.locks, n.Name(), res)
	}
	c.chaos.check.tally("reads")
}

// attach makes another connection follow the hold.
func (c *simClient) attach(ctx context.Context, r *simRequest, g *grant) (*simRequest, bool) {
	n := c.chaos.pick(c.rng)
	to := &simRequest{
		client: c, node: n, a: r.a, who: r.who, asked: r.asked, changed: make(chan struct{}, 1),
		granted: true, g: g,
	}
	try, cancel := context.WithTimeout(ctx, 20*time.Second)
	defer cancel()
	claim, res, err := n.Attach(try, r.a.Owner, g.fence, to.notify)
	switch {
	case err != nil:
		to.ignore()
		return r, true // the attach may have taken effect; then no connection is told when the hold ends
	case res.Code == schema.Done:
		c.chaos.check.tally("attached")
		to.claim = claim
		c.chaos.opened(to)
		return to, true
	case res.Code != schema.NotHeld:
		c.chaos.check.fail("%s: attach: %+v", r.who, res)
	}
	c.chaos.check.releasing(g)
	c.chaos.check.released(g, false)
	r.ignore()
	return nil, false
}
