package pending

import (
	"cmp"
	"slices"

	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
)

// ReconcileDue returns a channel that is signalled when claims wait for Reconcile: after MissedEvents, and
// when this node's incarnation has ended.
func (p *Requests) ReconcileDue() <-chan struct{} { return p.reconcileDue }

// MissedEvents notes that the claims may differ from the table.
func (p *Requests) MissedEvents() {
	select {
	case p.reconcileDue <- struct{}{}:
	default: // a signal is already waiting
	}
}

// ClaimStates returns this node's view of each claim whose request has been answered. The caller
// completes the list from the table (ClaimState.ReadFrom), and passes it to Reconcile.
func (p *Requests) ClaimStates() []ClaimState {
	p.mu.Lock()
	defer p.mu.Unlock()
	list := make([]ClaimState, 0, len(p.claims)+len(p.pastClaims))
	for seq, c := range p.claims {
		if p.open[seq] == nil {
			list = append(list, c.state())
		}
	}
	for _, c := range p.pastClaims {
		list = append(list, c.state())
	}
	// The claims are sorted, so that waiters that have to queue again keep their order.
	slices.SortFunc(list, func(a, b ClaimState) int {
		return cmp.Or(cmp.Compare(a.Ask.Node, b.Ask.Node), cmp.Compare(a.Ask.Seq, b.Ask.Seq))
	})
	return list
}

// ClaimState is the state of one request. The node fills in the first group of fields from its
// Claim, and ReadFrom fills in the second group from the table. In the table, the request is held
// (Fence is not zero), waiting, or neither. Nodes send ClaimStates to each other as JSON, so the
// names of the fields must stay.
type ClaimState struct {
	Ask   schema.Ask
	Known schema.Fence     // Claim.fence when the list was made
	Owner string           `json:",omitempty"`
	ID    schema.RequestID `json:",omitzero"`
	Locks []string         `json:",omitempty"` // the locks that are held if Fence is set, or else those that were asked for

	Waiting   bool           `json:",omitempty"`
	Fence     schema.Fence   `json:",omitempty"`
	TakenOver bool           `json:"Heir,omitempty"` // a later request with the same Owner and ID has taken over the hold or the place in the queue
	OnDisk    bool           `json:",omitempty"`     // the hold is suspended: the lock is kept for a job that is on disk
	Ending    *schema.Ending `json:",omitempty"`
	Warned    bool           `json:",omitempty"` // the table has told the waiter of a deadlock
	Slots     []uint32       `json:",omitempty"`
	Takes     []uint32       `json:",omitempty"`
	Sent      uint64         `json:",omitempty"` // see fsm.View.AttachSent

	CancelledBy string `json:",omitempty"` // the user who has dropped the waiter
}

func (c *Claim) state() ClaimState {
	return ClaimState{Ask: c.ask, Known: c.fence, Owner: c.request.Owner, ID: c.request.ID, Locks: c.request.Locks}
}

// ReadFrom sets Waiting, Warned, TakenOver and OnDisk from the table, and for a hold also Fence, Locks, Slots and Ending.
func (s *ClaimState) ReadFrom(m *fsm.View) {
	hold, wait := m.Claim(s.Ask)
	latest, ok := m.LatestAsk(s.Known, s.Owner, s.ID, s.Locks)
	s.TakenOver = ok && latest != s.Ask
	h := m.Hold(s.Known)
	s.OnDisk = h != nil && h.Suspended != nil
	if hold != nil {
		s.Fence, s.Locks, s.Ending, s.Slots = hold.Fence, hold.Locks, hold.Ending, hold.Details().Numbers
		s.Takes, s.Sent = hold.Details().Takes, m.AttachSent(hold.Fence)
	}
	s.CancelledBy = m.CancelledBy(s.Ask, s.Owner, s.ID)
	s.Waiting = wait != nil
	s.Warned = s.Waiting && m.Warned(wait.QueueNumber)
}

// end returns the event that ended a request which is no longer in the table. The second result is
// false if the node never saw a grant and the request was neither superseded nor suspended. The client is
// then still waiting, so the node must send the request again.
func (s *ClaimState) end() (kind schema.EventKind, known bool) {
	switch {
	case s.CancelledBy != "":
		return schema.EventWithdrawn, true
	case s.TakenOver:
		return schema.EventSuperseded, true
	case s.OnDisk:
		return schema.EventSuspended, true
	}
	return schema.EventReleased, s.Known != 0
}

// Reconcile updates the claims from the table after this node has missed events. That happens
// when a snapshot replaces the log, when the link to the leader was down, and when the
// incarnation has ended.
func (p *Requests) Reconcile(table []ClaimState) {
	p.notifyMu.Lock()
	defer p.notifyMu.Unlock()
	var calls []func()
	tell := func(c *Claim, kind schema.EventKind, s ClaimState) {
		e := schema.Event{Kind: kind, Waited: kind == schema.EventGranted, Ask: s.Ask, Owner: s.Owner, Locks: s.Locks, Fence: c.fence, Slots: s.Slots, Takes: s.Takes}
		if s.CancelledBy != "" {
			e.Cause, e.By = schema.CauseCancelled, s.CancelledBy
		}
		calls = append(calls, func() { c.notify(e) })
	}
	p.mu.Lock()
	for _, s := range table {
		c, past := p.pastClaims[s.Ask], true
		if c == nil && s.Ask.Node == p.node && p.open[s.Ask.Seq] == nil {
			c, past = p.claims[s.Ask.Seq], false
		}
		if c == nil || c.fence != s.Known {
			continue // the claim has ended, or has changed since the table was read
		}
		if s.Fence != 0 && c.fence == 0 {
			c.fence = s.Fence
			tell(c, schema.EventGranted, s)
		}
		if s.Warned {
			tell(c, schema.EventDeadlock, s)
		}
		if s.Ending != nil {
			if e := c.endingEvent(s.Fence, s.Locks, s.Ending); p.applyEvent(c, e) {
				calls = append(calls, func() { c.notify(e) })
			}
		}
		c.sent = s.Sent
		kind, known := s.end()
		switch {
		case s.Fence != 0, s.Waiting:
			if past {
				p.askAgain(c) // under the new incarnation
			}
		case known:
			p.endClaim(c)
			tell(c, kind, s)
		default:
			p.askAgain(c)
		}
	}
	p.number()
	p.mu.Unlock()
	for _, f := range calls {
		f()
	}
}

// askAgain sends the request of a claim again, or renews its hold.
func (p *Requests) askAgain(c *Claim) {
	if p.claims[c.ask.Seq] == c {
		delete(p.claims, c.ask.Seq)
	}
	delete(p.pastClaims, c.ask)
	p.unnumbered = append(p.unnumbered, c.resumeCall())
}

// resumeCall returns the command that continues a claim under a new request number, usually in a new
// incarnation. That is a Renew if the claim has a hold, and otherwise the original Acquire.
func (c *Claim) resumeCall() *Call {
	if c.fence != 0 {
		c.renewed = true
		return &Call{
			Command:  schema.Renew{Owner: c.request.Owner, Fence: c.fence, Attach: true, Sent: c.sent},
			Claim:    c,
			repeated: true,
			Finish: func(_ schema.Ask, res schema.Result) {
				if res.Code != schema.Done {
					kind := schema.EventReleased
					if res.Code == schema.NotHeld && res.Reason != "" {
						kind = schema.EventSuspended
					} else if res.Code == schema.Superseded {
						kind = schema.EventSuperseded
					}
					c.notify(schema.Event{Kind: kind, Owner: c.request.Owner, Fence: c.fence})
				}
			},
		}
	}
	// The client already has its answer, so it learns of a deadlock from an event.
	c.request.NoDeadlock = false
	return &Call{Command: c.request, Claim: c, repeated: true, Finish: func(ask schema.Ask, res schema.Result) {
		switch res.Code {
		case schema.Granted:
			c.notify(schema.Event{Kind: schema.EventGranted, Waited: true, Ask: ask, Owner: c.request.Owner, Locks: res.Locks, Fence: res.Fence, Slots: res.Slots, Takes: res.Takes})
		case schema.Queued:
			if res.Place > 0 { // the table takes a new waiter for a client in contact, but this one may have gone silent
				c.notify(schema.Event{Kind: schema.EventRollCall, Ask: ask, Owner: c.request.Owner})
			}
			if res.Reason != "" {
				c.notify(schema.Event{Kind: schema.EventDeadlock, Ask: ask, Owner: c.request.Owner, Cycle: &schema.Cycle{Text: res.Reason, Locks: res.Locks}})
			}
		case schema.Skipped:
			c.notify(schema.Event{Kind: schema.EventWithdrawn, Ask: ask, Owner: c.request.Owner, Cause: schema.CauseSkipped, By: res.Owner, RunExit: res.RunExit})
		case schema.Replaced:
			c.notify(schema.Event{Kind: schema.EventWithdrawn, Ask: ask, Owner: c.request.Owner, Cause: schema.CauseReplaced, By: res.Owner})
		case schema.Cancelled:
			c.notify(schema.Event{Kind: schema.EventWithdrawn, Ask: ask, Owner: c.request.Owner, Cause: schema.CauseCancelled, By: res.Owner})
		case schema.NotHeld: // the parent of a waiting part has ended
			c.notify(schema.Event{Kind: schema.EventWithdrawn, Ask: ask, Owner: c.request.Owner, Cause: schema.CauseUnreserved})
		case schema.Superseded:
			c.notify(schema.Event{Kind: schema.EventSuperseded, Ask: ask, Owner: c.request.Owner})
		default:
			c.notify(schema.Event{Kind: schema.EventWithdrawn, Ask: ask, Owner: c.request.Owner, By: res.Reason})
		}
	}}
}
