package pending

import (
	"context"
	"slices"
	"time"

	"github.com/lockerd/lockerd/fsm/schema"
)

// Claim is a client's request for locks and the hold that may follow. It exists from the
// request until the client has been told that the request or the hold has ended.
// Requests.mu guards its fields.
type Claim struct {
	pending     *Requests
	request     schema.Acquire // if attach is true, only Owner is set
	made        time.Time      // when the request arrived
	attach      bool           // AttachedClaim made this claim; the existing hold must stay even if its Renew is refused
	ask         schema.Ask     // identifies the latest request; changes when the request gets a new number
	notify      func(schema.Event)
	earlyEvents []schema.Event // events that came before the answer to the request
	fence       schema.Fence   // the hold's fence, or 0 if this node has seen no grant
	renewed     bool           // the latest request is a Renew, so withdrawing it would not end the hold
	sent        uint64         // ClaimState.Sent, for resumeCall
	noticed     bool           // the client has been told that its hold is ending
	givesWay    schema.Ending  // the latest request to give way that the client has got; another may follow an schema.Stay
	called      schema.Millis  // the time of the latest EventRollCall
	ended       bool           // the client gets no more events
	cancelled   bool           // the client has gone or given up, so the request is undone
	undone      chan struct{}  // made when undo queues a Withdraw, and closed when that is answered
}

// NewClaim returns the claim for a Call with an Acquire. notify gets the claim's events, and must not
// block.
func (p *Requests) NewClaim(notify func(schema.Event)) *Claim {
	return &Claim{pending: p, made: time.Now(), notify: notify}
}

// AttachedClaim is NewClaim for a Renew that attaches to an existing hold.
func (p *Requests) AttachedClaim(owner string, fence schema.Fence, notify func(schema.Event)) *Claim {
	return &Claim{pending: p, request: schema.Acquire{Owner: owner}, attach: true, fence: fence, notify: notify}
}

// Cancel undoes the request, because its client has gone or given up. A waiter is withdrawn. If the
// request was granted meanwhile, the hold is released. Cancel returns at once. The node retries
// until the cluster has answered.
func (c *Claim) Cancel() {
	pending := c.pending
	pending.mu.Lock()
	defer pending.mu.Unlock()
	if c.ended {
		return
	}
	pending.endClaim(c)
	c.cancelled = true
	open := pending.open[c.ask.Seq]
	switch sent := open != nil && open.Claim == c; {
	case c.ask == (schema.Ask{}):
		return // the request has no number yet, and is never sent
	case sent && open.repeated:
		return // an earlier copy may have taken effect; after the answer, updateClaim undoes both copies
	case sent:
		// Stop resending the request. If the client has meanwhile got the lock through another node, a
		// late copy of this request would take the lock away from it.
		pending.close(open)
	case c.awaitsNumber():
		// The claim's next request still waits in pending.unnumbered. Either it is dropped unsent, or
		// updateClaim undoes it after the answer.
		return
	}
	pending.undo(c)
	pending.number()
}

// Withdraw cancels the request. It waits until the cluster has undone the request, or ctx ends. The
// exception is a repeated request (Call.repeated) that has no answer yet. It can be undone only after
// its answer, and Withdraw does not wait for that.
func (c *Claim) Withdraw(ctx context.Context) {
	c.Cancel()
	c.pending.mu.Lock()
	undone := c.undone
	c.pending.mu.Unlock()
	if undone == nil {
		return
	}
	select {
	case <-undone:
	case <-ctx.Done():
	}
}

func (c *Claim) awaitsNumber() bool {
	own := func(next *Call) bool { return next.Claim == c }
	p := c.pending
	return slices.ContainsFunc(p.unnumbered, own) || slices.ContainsFunc(p.held, own) || slices.ContainsFunc(p.backlog, own)
}

// undo asks the cluster to end the hold or the waiter of a claim. It sends a Withdraw with the number
// of the claim's request. A Release by fence would be unsafe: the client may have repeated its request
// at another node, got the same hold, and still be using it.
//
// If the latest request is a Renew from resumeCall, withdrawing it would not end the hold. In that case
// undo first repeats the original Acquire, which takes the hold over. When the answer comes,
// updateClaim withdraws that Acquire. If the client has meanwhile retried at another node, the table
// ignores the Acquire because of its older Turn, and the hold stays.
func (p *Requests) undo(c *Claim) {
	if c.renewed && !c.attach {
		c.renewed = false
		p.unnumbered = append(p.unnumbered, &Call{Command: c.request, Claim: c, repeated: true})
		return
	}
	undone := make(chan struct{})
	c.undone = undone
	p.unnumbered = append(p.unnumbered, &Call{Command: schema.Withdraw{Ask: c.ask}, Finish: func(schema.Ask, schema.Result) { close(undone) }})
}

// Ask returns the number of the claim's latest request.
func (c *Claim) Ask() schema.Ask {
	c.pending.mu.Lock()
	defer c.pending.mu.Unlock()
	return c.ask
}

// Forget stops the calls of notify for this claim. Unlike Cancel, it releases nothing.
func (c *Claim) Forget() {
	pending := c.pending
	pending.mu.Lock()
	defer pending.mu.Unlock()
	if !c.ended {
		pending.endClaim(c)
	}
}

// endClaim forgets a claim. Its client gets no more events.
func (p *Requests) endClaim(c *Claim) {
	c.ended = true
	if p.claims[c.ask.Seq] == c {
		delete(p.claims, c.ask.Seq)
	}
	delete(p.pastClaims, c.ask)
}

// updateClaim updates a claim from the answer to its request.
func (p *Requests) updateClaim(open *Call, res schema.Result) {
	c := open.Claim
	switch {
	case c.ended:
		if c.cancelled && res.Code != schema.Busy && res.Code != schema.NotHeld {
			p.undo(c)
		}
		return
	case res.Code == schema.Refused && open.sent > 1 && !c.renewed && !c.attach:
		// The request was sent more than once. A leader can refuse one copy without writing to the log.
		// A copy that went to an earlier leader may be granted all the same, so withdraw the request.
		p.undo(c)
	}
	if res.Ending != nil && res.Code != schema.Refused {
		c.keepEvent(c.endingEvent(res.Fence, res.Locks, res.Ending))
	}
	switch res.Code {
	case schema.Granted:
		c.fence = res.Fence
	case schema.Queued, schema.Done:
	default:
		p.endClaim(c)
	}
}

// answerFromEvents reconstructs a lost answer from the request's events. It is called if the request
// was granted or queued, but the hold or waiter ended before this node got the answer.
//
// If the owner released the hold, the answer is Granted. If the waiter was withdrawn, or the request
// was superseded, the answer is Queued, and the stored event follows it. In all other cases the client
// is still waiting, and the request must be resent. The second result is then true.
func (c *Claim) answerFromEvents() (res schema.Result, again bool) {
	if len(c.earlyEvents) == 0 {
		return res, true
	}
	switch e := c.earlyEvents[len(c.earlyEvents)-1]; {
	case e.Kind == schema.EventReleased && e.Cause == schema.CauseOwner:
		return schema.Result{Code: schema.Granted, Fence: e.Fence, Locks: e.Locks, Slots: e.Slots, Takes: e.Takes}, false
	case e.Kind == schema.EventReleased, e.Kind == schema.EventSuspended, e.Kind == schema.EventGranted, e.Kind == schema.EventEnding, e.Kind == schema.EventDeadlock:
		return res, true
	default:
		return schema.Result{Code: schema.Queued, QueueNumber: e.QueueNumber}, false
	}
}

// endingEvent returns the EventEnding that this node may have missed.
func (c *Claim) endingEvent(fence schema.Fence, locks []string, e *schema.Ending) schema.Event {
	return schema.Event{Kind: schema.EventEnding, Ask: c.ask, Owner: c.request.Owner, Locks: locks, Fence: fence, Cause: e.Cause, By: e.By, At: e.At}
}

// keepEvent stores an event that came before the answer.
func (c *Claim) keepEvent(e schema.Event) {
	switch e.Kind {
	case schema.EventGranted, schema.EventReleased, schema.EventSuspended, schema.EventWithdrawn, schema.EventSuperseded, schema.EventEnding, schema.EventDeadlock:
		c.earlyEvents = append(c.earlyEvents, e)
	}
}

// applyEarlyEvents applies the events that came before the answer. It returns the events that
// the client must get.
func (p *Requests) applyEarlyEvents(c *Claim) []schema.Event {
	var tell []schema.Event
	for _, e := range c.earlyEvents {
		if !c.ended && p.applyEvent(c, e) {
			tell = append(tell, e)
		}
	}
	c.earlyEvents = nil
	return tell
}

// dropEarlyEvents drops the stored events, because the request is sent again. c may be nil.
func (c *Claim) dropEarlyEvents() {
	if c != nil {
		c.earlyEvents = nil
	}
}

// InAnswer reports whether e is a grant without a wait. A claim needs no such event, because the
// answer to its request says the same.
func InAnswer(e *schema.Event) bool { return e.Kind == schema.EventGranted && !e.Waited }

// Deliver passes events to the claims of this node. The same event may come twice, in a
// message of the leader and from the node's own log. Only the first one has an effect.
func (p *Requests) Deliver(events []schema.Event) {
	p.notifyMu.Lock()
	defer p.notifyMu.Unlock()
	var calls []func()
	p.mu.Lock()
	for i := range events {
		e := &events[i]
		if e.Ask.Node != p.node || p.node == 0 || InAnswer(e) {
			continue
		}
		if e.Kind == schema.EventWithdrawn && e.Cause == schema.CauseNodeGone {
			// The leader has ended this node's incarnation. If no command awaits an answer, this event
			// may be the node's first notice of that.
			calls = append(calls, p.rejoin()...)
			continue
		}
		c := p.claims[e.Ask.Seq]
		switch {
		case c == nil:
		case p.open[e.Ask.Seq] != nil:
			c.keepEvent(*e) // the client must get the answer first
		case p.applyEvent(c, *e):
			calls = append(calls, func() { c.notify(*e) })
		}
	}
	p.mu.Unlock()
	for _, f := range calls {
		f()
	}
}

// applyEvent updates a claim from an event, and reports whether the client must be told.
func (p *Requests) applyEvent(c *Claim, e schema.Event) bool {
	switch e.Kind {
	case schema.EventGranted:
		if !e.Waited || c.fence != 0 {
			return false
		}
		c.fence = e.Fence
		return true
	case schema.EventDeadlock:
		return c.fence == 0
	case schema.EventRollCall:
		tell := c.fence == 0 && e.At > c.called
		c.called = max(c.called, e.At)
		return tell
	case schema.EventEnding:
		// If the grant was missed, Reconcile delivers it, and then this event.
		if c.fence == 0 || c.noticed {
			return false
		}
		if !e.Cause.GivesWay() {
			c.noticed = true
			return true
		}
		request := schema.Ending{Cause: e.Cause, At: e.At}
		if request == c.givesWay || e.At < c.givesWay.At {
			return false
		}
		c.givesWay = request
		return true
	case schema.EventReleased, schema.EventWithdrawn, schema.EventSuperseded, schema.EventSuspended:
		p.endClaim(c)
		return true
	}
	return false
}
