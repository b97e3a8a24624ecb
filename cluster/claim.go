package cluster

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/clientport"
	"github.com/lockerd/lockerd/fsm"
)

// Claim is a client's request for locks and the hold that may follow. It exists from the
// request until the client has been told that the request or the hold has ended.
// pendingRequests.mu guards its fields.
type Claim struct {
	pending     *pendingRequests
	request     fsm.Acquire // if attach is true, only Owner is set
	made        time.Time   // when the request arrived
	attach      bool        // Attach made this claim; the existing hold must stay even if its Renew is refused
	ask         fsm.Ask     // identifies the latest request; changes when the request gets a new number
	notify      func(fsm.Event)
	earlyEvents []fsm.Event   // events that came before the answer to the request
	fence       fsm.Fence     // the hold's fence, or 0 if this node has seen no grant
	renewed     bool          // the latest request is a Renew, so withdrawing it would not end the hold
	ended       bool          // the client gets no more events
	cancelled   bool          // the client has gone or given up, so the request is undone
	undone      chan struct{} // made when undo queues a Withdraw, and closed when that is answered
}

// Acquire asks for locks. The result is Granted, Queued, Busy, Superseded, Skipped, Deadlocked or
// Refused. After Queued, notify is called once, with EventGranted, EventWithdrawn or
// EventSuperseded. After a grant, it is called at most once, with EventReleased, EventSuspended or
// EventSuperseded. It is not called when the owner itself releases the lock. notify must not
// block, and may be called before Acquire returns. If err is not nil, the node undoes the request.
func (n *Node) Acquire(ctx context.Context, a fsm.Acquire, notify func(fsm.Event)) (*Claim, fsm.Result, error) {
	c := &Claim{pending: n.pending, request: a, made: time.Now(), notify: notify}
	res, err := n.submit(ctx, a, c)
	if err != nil {
		c.Cancel()
	}
	return c, res, err
}

// Attach renews an existing hold, and redirects the hold's events to notify. The result is Done or
// NotHeld.
func (n *Node) Attach(ctx context.Context, owner string, fence fsm.Fence, notify func(fsm.Event)) (*Claim, fsm.Result, error) {
	c := &Claim{pending: n.pending, request: fsm.Acquire{Owner: owner}, attach: true, fence: fence, notify: notify}
	res, err := n.submit(ctx, fsm.Renew{Owner: owner, Fence: fence, Attach: true}, c)
	if err != nil {
		c.Forget()
		return nil, res, err
	}
	return c, res, nil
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
	switch sent := open != nil && open.claim == c; {
	case c.ask == (fsm.Ask{}):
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
// exception is a repeated request (call.repeated) that has no answer yet. It can be undone only after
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
	return slices.ContainsFunc(c.pending.unnumbered, func(next *call) bool { return next.claim == c })
}

// undo asks the cluster to end the hold or the waiter of a claim. It sends a Withdraw with the number
// of the claim's request. A Release by fence would be unsafe: the client may have repeated its request
// at another node, got the same hold, and still be using it.
//
// If the latest request is a Renew from resumeCall, withdrawing it would not end the hold. In that case
// undo first repeats the original Acquire, which takes the hold over. When the answer comes,
// updateClaim withdraws that Acquire. If the client has meanwhile retried at another node, the table
// ignores the Acquire because of its older Turn, and the hold stays.
func (p *pendingRequests) undo(c *Claim) {
	if c.renewed && !c.attach {
		c.renewed = false
		p.unnumbered = append(p.unnumbered, &call{command: c.request, claim: c, repeated: true})
		return
	}
	undone := make(chan struct{})
	c.undone = undone
	p.unnumbered = append(p.unnumbered, &call{command: fsm.Withdraw{Ask: c.ask}, finish: func(fsm.Ask, fsm.Result) { close(undone) }})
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
func (p *pendingRequests) endClaim(c *Claim) {
	c.ended = true
	if p.claims[c.ask.Seq] == c {
		delete(p.claims, c.ask.Seq)
	}
	delete(p.pastClaims, c.ask)
}

// updateClaim updates a claim from the answer to its request.
func (p *pendingRequests) updateClaim(open *call, res fsm.Result) {
	c := open.claim
	switch {
	case c.ended:
		if c.cancelled && res.Code != fsm.Busy && res.Code != fsm.NotHeld {
			p.undo(c)
		}
		return
	case res.Code == fsm.Refused && open.sent > 1 && !c.renewed && !c.attach:
		// The request was sent more than once. A leader can refuse one copy without writing to the log.
		// A copy that went to an earlier leader may be granted all the same, so withdraw the request.
		p.undo(c)
	}
	switch res.Code {
	case fsm.Granted:
		c.fence = res.Fence
	case fsm.Queued, fsm.Done:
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
func (c *Claim) answerFromEvents() (res fsm.Result, again bool) {
	if len(c.earlyEvents) == 0 {
		return res, true
	}
	switch e := c.earlyEvents[len(c.earlyEvents)-1]; {
	case e.Kind == fsm.EventReleased && e.Cause == fsm.CauseOwner:
		return fsm.Result{Code: fsm.Granted, Fence: e.Fence, Locks: e.Locks}, false
	case e.Kind == fsm.EventReleased, e.Kind == fsm.EventSuspended, e.Kind == fsm.EventGranted:
		return res, true
	default:
		return fsm.Result{Code: fsm.Queued, Ticket: e.Ticket}, false
	}
}

// keepEvent stores an event that came before the answer.
func (c *Claim) keepEvent(e fsm.Event) {
	switch e.Kind {
	case fsm.EventGranted, fsm.EventReleased, fsm.EventSuspended, fsm.EventWithdrawn, fsm.EventSuperseded:
		c.earlyEvents = append(c.earlyEvents, e)
	}
}

// applyEarlyEvents applies the events that came before the answer. It returns the events that
// the client must get.
func (p *pendingRequests) applyEarlyEvents(c *Claim) []fsm.Event {
	var tell []fsm.Event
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

// resumeCall returns the command that continues a claim under a new request number, usually in a new
// incarnation. That is a Renew if the claim has a hold, and otherwise the original Acquire.
func (c *Claim) resumeCall() *call {
	if c.fence != 0 {
		c.renewed = true
		return &call{
			command:  fsm.Renew{Owner: c.request.Owner, Fence: c.fence, Attach: true},
			claim:    c,
			repeated: true,
			finish: func(_ fsm.Ask, res fsm.Result) {
				if res.Code != fsm.Done {
					kind := fsm.EventReleased
					if res.Code == fsm.NotHeld && res.Reason != "" {
						kind = fsm.EventSuspended
					}
					c.notify(fsm.Event{Kind: kind, Owner: c.request.Owner, Fence: c.fence})
				}
			},
		}
	}
	// Do not fail on a deadlock now. This request was queued before, so a later request caused any deadlock.
	c.request.NoDeadlock = false
	return &call{command: c.request, claim: c, repeated: true, finish: func(ask fsm.Ask, res fsm.Result) {
		switch res.Code {
		case fsm.Granted:
			c.notify(fsm.Event{Kind: fsm.EventGranted, Waited: true, Ask: ask, Owner: c.request.Owner, Locks: res.Locks, Fence: res.Fence})
		case fsm.Queued:
		case fsm.Skipped:
			c.notify(fsm.Event{Kind: fsm.EventWithdrawn, Ask: ask, Owner: c.request.Owner, Cause: fsm.CauseSkipped, By: res.Owner})
		case fsm.Superseded:
			c.notify(fsm.Event{Kind: fsm.EventSuperseded, Ask: ask, Owner: c.request.Owner})
		default:
			c.notify(fsm.Event{Kind: fsm.EventWithdrawn, Ask: ask, Owner: c.request.Owner, By: res.Reason})
		}
	}}
}

// deliver passes events to the claims of this node. The same event may come twice, in a
// message of the leader and from the node's own log. Only the first one has an effect.
func (p *pendingRequests) deliver(events []fsm.Event) {
	p.notifyMu.Lock()
	defer p.notifyMu.Unlock()
	var calls []func()
	p.mu.Lock()
	for _, e := range events {
		if e.Ask.Node != p.node || p.node == 0 {
			continue
		}
		if e.Kind == fsm.EventWithdrawn && e.Cause == fsm.CauseNodeGone {
			// The leader has ended this node's incarnation. If no command awaits an answer, this event
			// may be the node's first notice of that.
			calls = append(calls, p.rejoin()...)
			continue
		}
		c := p.claims[e.Ask.Seq]
		switch {
		case c == nil:
		case p.open[e.Ask.Seq] != nil:
			c.keepEvent(e) // the client must get the answer first
		case p.applyEvent(c, e):
			calls = append(calls, func() { c.notify(e) })
		}
	}
	p.mu.Unlock()
	for _, f := range calls {
		f()
	}
}

// applyEvent updates a claim from an event, and reports whether the client must be told.
func (p *pendingRequests) applyEvent(c *Claim, e fsm.Event) bool {
	switch e.Kind {
	case fsm.EventGranted:
		if !e.Waited || c.fence != 0 {
			return false
		}
		c.fence = e.Fence
		return true
	case fsm.EventReleased:
		p.endClaim(c)
		return e.Cause != fsm.CauseOwner
	case fsm.EventWithdrawn, fsm.EventSuperseded, fsm.EventSuspended:
		p.endClaim(c)
		return true
	}
	return false
}

// claimStates returns this node's view of each claim whose request has been answered. The caller
// completes the list from the table (readClaimStates), and passes it to reconcile.
func (p *pendingRequests) claimStates() []claimState {
	p.mu.Lock()
	defer p.mu.Unlock()
	list := make([]claimState, 0, len(p.claims)+len(p.pastClaims))
	for seq, c := range p.claims {
		if p.open[seq] == nil {
			list = append(list, c.state())
		}
	}
	for _, c := range p.pastClaims {
		list = append(list, c.state())
	}
	// The claims are sorted, so that waiters that have to queue again keep their order.
	slices.SortFunc(list, func(a, b claimState) int {
		return cmp.Or(cmp.Compare(a.Ask.Node, b.Ask.Node), cmp.Compare(a.Ask.Seq, b.Ask.Seq))
	})
	return list
}

// claimState is the state of one request. The node fills in the first group of fields from its
// Claim, and readFrom fills in the second group from the table. In the table, the request is held
// (Fence is not zero), waiting, or neither. Nodes send claimStates to each other as JSON, so the
// names of the fields must stay.
type claimState struct {
	Ask   fsm.Ask
	Known fsm.Fence // Claim.fence when the list was made
	Owner string
	ID    fsm.RequestID
	Locks []string // the locks that are held if Fence is set, or else those that were asked for

	Waiting bool
	Fence   fsm.Fence
	Heir    bool // a later request with the same Owner and ID has taken over the hold or the place in the queue
	OnDisk  bool // the hold is suspended: the lock is kept for a job that is on disk
}

func (c *Claim) state() claimState {
	return claimState{Ask: c.ask, Known: c.fence, Owner: c.request.Owner, ID: c.request.ID, Locks: c.request.Locks}
}

// readFrom sets Waiting, Heir and OnDisk from the table, and for a hold also Fence and Locks.
func (s *claimState) readFrom(m *fsm.Machine) {
	hold, wait := m.Claim(s.Ask)
	heir, ok := m.Heir(s.Known, s.Owner, s.ID, s.Locks)
	s.Heir = ok && heir != s.Ask
	h := m.Hold(s.Known)
	s.OnDisk = h != nil && h.Suspended != nil
	if hold != nil {
		s.Fence, s.Locks = hold.Fence, hold.Locks
	}
	s.Waiting = wait != nil
}

// end returns the event that ended a request which is no longer in the table. The second result is
// false if the node never saw a grant and the request was neither superseded nor suspended. The client is
// then still waiting, so the node must send the request again.
func (s *claimState) end() (kind fsm.EventKind, known bool) {
	switch {
	case s.Heir:
		return fsm.EventSuperseded, true
	case s.OnDisk:
		return fsm.EventSuspended, true
	}
	return fsm.EventReleased, s.Known != 0
}

// reconcile updates the claims from the table after this node has missed events. That happens
// when a snapshot replaces the log, when the link to the leader was down, and when the
// incarnation has ended.
func (p *pendingRequests) reconcile(table []claimState) {
	p.notifyMu.Lock()
	defer p.notifyMu.Unlock()
	var calls []func()
	tell := func(c *Claim, kind fsm.EventKind, s claimState) {
		e := fsm.Event{Kind: kind, Waited: kind == fsm.EventGranted, Ask: s.Ask, Owner: s.Owner, Locks: s.Locks, Fence: c.fence}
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
			tell(c, fsm.EventGranted, s)
		}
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
func (p *pendingRequests) askAgain(c *Claim) {
	if p.claims[c.ask.Seq] == c {
		delete(p.claims, c.ask.Seq)
	}
	delete(p.pastClaims, c.ask)
	p.unnumbered = append(p.unnumbered, c.resumeCall())
}

// submit sends a command to the leader and waits for the answer. It returns an error if ctx
// ends first, or if there is no leader for longer than Config.NoLeaderGrace. The command may
// still take effect after an error, and the node keeps sending it. The exception is a Break: after
// an error it is not sent again, because the lock may have a new holder.
func (n *Node) submit(ctx context.Context, cmd fsm.Command, claim *Claim) (_ fsm.Result, err error) {
	// Validate before sending. The leader closes the link if it cannot decode a command, and this node
	// would then reconnect and resend the command for ever.
	if err := fsm.Validate(cmd); err != nil {
		return fsm.Result{Code: fsm.Refused, Reason: err.Error()}, nil
	}
	if fsm.NeedsRuns(cmd) {
		var refusal error
		if cmd, refusal, err = n.fitFormat(ctx, cmd); refusal != nil {
			return fsm.Result{Code: fsm.Refused, Reason: refusal.Error()}, err
		}
		if a, ok := cmd.(fsm.Acquire); ok && claim != nil {
			claim.request = a
		}
	}
	if d := n.pending.leaderless(); d > n.cfg.NoLeaderGrace {
		return fsm.Result{}, n.noLeader()
	}
	answered := make(chan fsm.Result, 1)
	c := &call{command: cmd, claim: claim, finish: func(_ fsm.Ask, res fsm.Result) { answered <- res }}
	n.pending.add(c)
	n.endRest()
	graceTimer, ok := n.timers.Get().(*time.Timer)
	if ok {
		graceTimer.Reset(n.cfg.NoLeaderGrace) // since Go 1.23, no old value is left in the channel
	} else {
		graceTimer = time.NewTimer(n.cfg.NoLeaderGrace)
	}
	defer func() {
		graceTimer.Stop()
		n.timers.Put(graceTimer)
		if _, breaks := cmd.(fsm.Break); breaks && err != nil {
			n.pending.abandon(c)
		}
	}()
	for {
		select {
		case res := <-answered:
			if c.unsure(res) {
				return fsm.Result{}, clientport.ErrUnsure
			}
			return res, nil
		case <-ctx.Done():
			return fsm.Result{}, fmt.Errorf("wait for the cluster's answer: %w", context.Cause(ctx))
		case <-n.ctx.Done():
			return fsm.Result{}, clientport.ErrClosed
		case <-graceTimer.C:
			d := n.pending.leaderless()
			if d >= n.cfg.NoLeaderGrace {
				return fsm.Result{}, n.noLeader()
			}
			graceTimer.Reset(n.cfg.NoLeaderGrace - d)
		}
	}
}
