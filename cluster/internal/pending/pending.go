// Package pending keeps a node's commands until the leader has answered them, and passes the lock
// table's events to the clients that they concern. It does no I/O: commands leave by a [Route], and the
// node passes in the answers and events.
//
//	pending.go     numbering and resending commands, and joining the cluster
//	order.go       which commands wait under overload, and which pass them
//	claim.go       a client's request and its hold: their events, and undoing them
//	reconcile.go   comparing the claims with the table after events were missed
//
// # What must hold
//
//   - A command keeps its number when the leader changes, so the table can recognize a second copy.
//   - A [Claim] is recorded before its request is sent, so a grant always finds its client.
//   - The answer to a request is passed on before the request's events, even if they arrive first.
package pending

import (
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/datadir"
	"github.com/lockerd/lockerd/cluster/internal/pace"
	"github.com/lockerd/lockerd/fsm/schema"
)

// maxOpen is the size of the send window, which begins at the oldest unanswered command. Commands
// beyond the window wait. The table must remember every answer within the window, to recognize repeated
// commands, so maxOpen must stay below the table's limit (fsm's maxAnswers).
const maxOpen = 32 << 10

// lostNoteLife is how long the note of a lost waiter may wait for a leader. The waiter may have succeeded through another
// node. The table can tell that only while it remembers the request's turn, for an hour (fsm's turnSpan).
const lostNoteLife = 50 * time.Minute

// ResendPause is the pause before a bounced command is sent again. A node that does not lead bounces
// commands, that is, tells the sender to retry. A newly elected leader needs about this long before it
// accepts commands.
const ResendPause = 20 * time.Millisecond

// A Route carries commands to the present leader: directly if this node leads, or else over the
// link to the leader. Send must not block, and must not call back into Requests.
type Route interface {
	Send(p schema.Proposal)
}

// Call is a command that has not been sent yet, or has not been answered yet.
type Call struct {
	Command schema.Command
	Claim   *Claim                                  // set for an Acquire, and for a Renew with Attach
	Finish  func(ask schema.Ask, res schema.Result) // called at most once, with only notifyMu locked; must not block

	// Stalled, if not nil, is signalled when the command has no route to a leader. It needs a buffer.
	Stalled chan<- struct{}

	seq      uint64
	counted  limit
	repeated bool // a copy with an earlier number may have taken effect
	sent     int  // how often it was sent

	failed time.Time // only for a GiveUp: when the node has got it
}

// Requests keeps every command that this node has made until it is answered, and every claim
// until its end. It sends the unanswered commands to each new leader, in order and with the same
// numbers. It also delivers the table's events to the claims that they concern.
//
// Invariant: floor <= seq < next for every command in open, and no answered command is in open.
type Requests struct {
	name  string
	nonce [16]byte // identifies this node's request to join

	// notifyMu is locked while answers and events are passed to clients. A server gets them from
	// the leader and from its own log, on different goroutines. notifyMu keeps them in sequence.
	// Lock it before mu.
	notifyMu sync.Mutex

	mu           sync.Mutex
	route        Route                 // the route to the leader, or nil
	noRouteSince time.Time             // when route became nil; zero while there is a route
	node         schema.Incarnation    // this node's incarnation; 0 until the node has joined
	past         schema.Incarnation    // the last incarnation of this node that has ended
	next         uint64                // the number of the next command
	floor        uint64                // all commands with lower numbers are answered
	open         map[uint64]*Call      // the commands that have a number and no answer yet, by number
	unnumbered   []*Call               // commands that cannot be sent yet: the node has no incarnation, or too many are open
	held         []*Call               // returning waiters that wait for one of the others to be answered
	returning    int                   // the returning waiters in open
	backlog      []*Call               // a request that waits for window, and all later commands that must not pass it
	window       pace.Window           // for the other requests in open
	claims       map[uint64]*Claim     // the claims of this incarnation, by the number of their latest request
	pastClaims   map[schema.Ask]*Claim // the claims of earlier incarnations, until they are compared with the table
	reconcileDue chan struct{}         // see ReconcileDue
	resendSet    bool                  // a timer will send the open commands again, if the route is still resendRoute
	resendRoute  Route
}

// New returns the requests of the node with this name. The node joins when it gets its first route.
func New(name string) *Requests {
	p := &Requests{name: name, noRouteSince: time.Now(), pastClaims: make(map[schema.Ask]*Claim), reconcileDue: make(chan struct{}, 1)}
	p.reset()
	return p
}

// reset prepares to join anew: the node then has no incarnation, no numbered commands and no claims.
func (p *Requests) reset() {
	copy(p.nonce[:], datadir.NewID())
	p.node, p.next, p.floor, p.returning, p.window = 0, 1, 1, 0, pace.Window{}
	p.open = make(map[uint64]*Call)
	p.claims = make(map[uint64]*Claim)
}

// Add sends a command to the leader, and to each later leader until it is answered.
func (p *Requests) Add(c *Call) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.add(c)
}

// AddIfRoom is Add for a command for which nothing waits. It drops the command if the node already keeps maxOpen others.
func (p *Requests) AddIfRoom(command schema.Command) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.open)+len(p.unnumbered)+len(p.held)+len(p.backlog) < maxOpen {
		p.add(&Call{Command: command})
	}
}

func (p *Requests) add(c *Call) {
	if a, ok := c.Command.(schema.Acquire); ok && c.Claim != nil {
		c.Claim.request = a
	}
	if _, isFailure := c.Command.(schema.GiveUp); isFailure {
		c.failed = time.Now()
	}
	if p.route == nil {
		c.stall()
	}
	p.unnumbered = append(p.unnumbered, c)
	p.number()
}

func (c *Call) stall() {
	select {
	case c.Stalled <- struct{}{}:
	default:
	}
}

// number moves commands from unnumbered to open, gives each a number and sends it, until the send
// window is full. It does nothing while the node has no incarnation.
func (p *Requests) number() {
	for p.node != 0 && p.next-p.floor < maxOpen {
		c := p.nextCall()
		if c == nil {
			return
		}
		if c.Claim != nil && c.Claim.ended && !c.repeated {
			continue // the client has gone before the request was sent
		}
		p.count(c)
		c.seq = p.next
		p.next++
		p.open[c.seq] = c
		if c.Claim != nil {
			c.Claim.ask = schema.Ask{Node: p.node, Seq: c.seq}
			if !c.Claim.ended {
				p.claims[c.seq] = c.Claim
			}
		}
		p.send(c)
	}
}

// Abandon drops a command, so that no later leader gets it.
func (p *Requests) Abandon(c *Call) {
	p.mu.Lock()
	defer p.mu.Unlock()
	same := func(o *Call) bool { return o == c }
	p.unnumbered, p.backlog = slices.DeleteFunc(p.unnumbered, same), slices.DeleteFunc(p.backlog, same)
	if p.open[c.seq] == c {
		p.close(c)
		p.number()
	}
}

// dropExpired drops the notes that are older than lostNoteLife.
func (p *Requests) dropExpired() {
	now := time.Now()
	expired := func(c *Call) bool {
		failure, _ := c.Command.(schema.GiveUp)
		return failure.Lost && now.Sub(c.failed) > lostNoteLife
	}
	p.unnumbered, p.backlog = slices.DeleteFunc(p.unnumbered, expired), slices.DeleteFunc(p.backlog, expired)
	for _, c := range p.open {
		if expired(c) {
			p.close(c)
		}
	}
	p.number()
}

func (p *Requests) send(c *Call) {
	if p.route == nil {
		return
	}
	command := c.Command
	switch {
	case c.Claim != nil && !c.Claim.attach:
		command = schema.Aged(command, schema.Millis(time.Since(c.Claim.made).Milliseconds()))
	case !c.failed.IsZero():
		command = schema.Aged(command, schema.Millis(time.Since(c.failed).Milliseconds()))
	}
	c.sent++
	p.route.Send(schema.Proposal{Ask: schema.Ask{Node: p.node, Seq: c.seq}, Floor: p.floor, Command: command})
}

func (p *Requests) sendJoin() {
	if p.route != nil {
		p.route.Send(schema.Proposal{Command: schema.NodeJoin{Name: p.name, Nonce: p.nonce}})
	}
}

// SetRoute directs commands to a new leader; nil means that no leader is known. The new leader
// gets all requests that the last one has not answered.
func (p *Requests) SetRoute(r Route) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if r == nil && p.route != nil {
		p.noRouteSince = time.Now()
		for _, c := range p.open {
			c.stall()
		}
		for _, c := range p.unsent() {
			c.stall()
		}
	}
	if r != nil {
		p.noRouteSince = time.Time{}
		p.dropExpired()
	}
	p.route = r
	p.resend()
}

func (p *Requests) resend() {
	if p.route == nil {
		return
	}
	if p.node == 0 {
		p.sendJoin()
		return
	}
	for _, seq := range p.openSeqs() {
		p.send(p.open[seq])
	}
}

func (p *Requests) openSeqs() []uint64 { return slices.Sorted(maps.Keys(p.open)) }

// Bounce notes that a route could not get a command committed, usually because its node does not
// lead. All open commands are sent again after a pause. If the route changes before that, SetRoute
// sends them instead.
func (p *Requests) Bounce(from Route) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.route == from {
		p.resendLater()
	}
}

// resendLater sends all open commands again after ResendPause, unless the route changes before.
func (p *Requests) resendLater() {
	from := p.route
	if p.resendSet && p.resendRoute == from {
		return
	}
	p.resendSet, p.resendRoute = true, from
	time.AfterFunc(ResendPause, func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		if p.resendRoute == from {
			p.resendSet = false
		}
		if p.route == from {
			p.resend()
		}
	})
}

// Answer passes the result of a command to the function that waits for it.
func (p *Requests) Answer(ask schema.Ask, res schema.Result) {
	p.notifyMu.Lock()
	defer p.notifyMu.Unlock()
	p.mu.Lock()
	answered, tell := p.handleAnswer(ask, &res)
	p.mu.Unlock()
	if answered != nil {
		answered.Finish(ask, res)
	}
	for _, f := range tell {
		f()
	}
}

// handleAnswer updates the state of a command and its claim. It may replace the result. The caller must
// then finish the answered call, and run the functions, which pass on events that came before the result.
// There is no answered call if the command has to be sent again, if it was already answered, or if the
// answer is for an earlier incarnation.
func (p *Requests) handleAnswer(ask schema.Ask, res *schema.Result) (answered *Call, tell []func()) {
	if ask == (schema.Ask{}) {
		p.joined(*res)
		return nil, nil
	}
	c := p.open[ask.Seq]
	if ask.Node != p.node || c == nil {
		return nil, nil
	}
	switch {
	case res.Code == schema.Stranger: // the table has ended this node's incarnation
		c.sent-- // this copy had no effect
		return nil, p.rejoin()
	case res.Code == schema.Stale:
		// The table thinks that this node already has the answer. Only a bug in this file could cause
		// that. Resend the command under a new number, so that it is at least not lost.
		c.repeated = true
		p.renumber(c)
		return nil, nil
	case res.Code == schema.Done && c.acquires():
		// The request was sent twice. The first copy was granted or queued, but its hold or
		// waiter has ended since then. The client has not been told any of this.
		var again bool
		if *res, again = c.Claim.answerFromEvents(); again {
			p.renumber(c)
			return nil, nil
		}
	case res.Code == schema.NotHeld && c.attaches() && c.sent > 1:
		// A second copy also gets this answer if another request has only taken the hold over since the
		// first one. The client would end a job that still has its lock, so ask anew.
		c.sent = 0
		p.renumber(c)
		return nil, nil
	}
	p.close(c)
	defer p.number()
	if c.Finish != nil && (c.Claim == nil || !c.Claim.ended) { // otherwise nothing waits for the result
		answered = c
	}
	if c.Claim != nil {
		p.updateClaim(c, *res)
		for _, e := range p.applyEarlyEvents(c.Claim) {
			tell = append(tell, func() { c.Claim.notify(e) })
		}
	}
	return answered, tell
}

// acquires reports whether the command is a request for locks whose client still waits.
func (c *Call) acquires() bool {
	_, ok := c.Command.(schema.Acquire)
	return ok && c.Claim != nil && !c.Claim.ended
}

// attaches reports whether the command is a Renew with Attach whose client still waits.
func (c *Call) attaches() bool {
	_, ok := c.Command.(schema.Renew)
	return ok && c.Claim != nil && !c.Claim.ended
}

// Unsure reports whether the outcome of a Release or Break is unknown. Suppose that the answer to the
// first copy was lost, and rejoin has sent a second copy under a new number. If that copy gets NotHeld,
// the hold has ended, but the node cannot tell whether the first copy ended it.
func (c *Call) Unsure(res schema.Result) bool {
	switch c.Command.(type) {
	case schema.Release, schema.Break:
		return res.Code == schema.NotHeld && c.repeated
	}
	return false
}

// close removes c from the open commands, and advances floor.
func (p *Requests) close(c *Call) {
	delete(p.open, c.seq)
	p.uncount(c)
	for p.floor < p.next && p.open[p.floor] == nil {
		p.floor++
	}
}

// renumber sends an open command again, under a new number.
func (p *Requests) renumber(c *Call) {
	p.close(c)
	delete(p.claims, c.seq)
	c.Claim.dropEarlyEvents()
	p.unnumbered = append(p.unnumbered, c)
	p.number()
}

// joined handles the answer to a request to join. The answer has this node's new incarnation. A
// late answer to an earlier request is ignored: the incarnation in it has already ended.
func (p *Requests) joined(res schema.Result) {
	if p.node != 0 || res.Node != 0 && res.Node <= p.past {
		return
	}
	if res.Node == 0 {
		p.resendLater() // refused, because too many nodes have joined
		return
	}
	p.node = res.Node
	p.number()
}

// GivenUp handles the leader's notice that the incarnation inc has ended (see rejoin). Without the
// notice, an idle node would join again only at its next request, and so delay that request.
func (p *Requests) GivenUp(inc schema.Incarnation) {
	p.notifyMu.Lock()
	defer p.notifyMu.Unlock()
	var tell []func()
	p.mu.Lock()
	if inc != 0 && inc == p.node {
		tell = p.rejoin()
	}
	p.mu.Unlock()
	for _, f := range tell {
		f()
	}
}

// perhapsBroken is what the client is told if the table's answer to a Break was lost.
const perhapsBroken = "this node was disconnected before it had the answer, so the locks may be broken or not: see who holds them now"

// rejoin begins a new incarnation. It is called when the leader has ended the present one and withdrawn
// its waiters, because the node was disconnected for too long.
//
// Unanswered commands are sent again, unless no client needs the answer any more. Claims that already
// have their answer move to pastClaims, and nothing is sent for them yet. Their clients may have moved
// to another node, so Reconcile must first compare them with the table.
//
// A Break without a fence is not sent a second time. The first copy may have taken effect, and a second
// could end the hold of a new holder. For each such Break, rejoin returns a function that answers it
// with perhapsBroken. The caller must call them all.
func (p *Requests) rejoin() (tell []func()) {
	again := make([]*Call, 0, len(p.open)+len(p.unnumbered))
	for _, seq := range p.openSeqs() {
		c := p.open[seq]
		if c.Claim != nil {
			delete(p.claims, seq)
			if c.Claim.ended && !c.Claim.cancelled {
				continue // nothing waits for its answer
			}
			c.repeated = true
			c.Claim.dropEarlyEvents()
		} else if c.sent > 0 {
			c.repeated = true
			if b, ok := c.Command.(schema.Break); ok && b.Fence == 0 {
				tell = append(tell, func() { c.Finish(schema.Ask{}, schema.Result{Code: schema.Refused, Reason: perhapsBroken}) })
				continue
			}
		}
		again = append(again, c)
	}
	p.unnumbered, p.held, p.backlog = append(again, p.unsent()...), nil, nil
	for _, c := range p.claims {
		p.pastClaims[c.ask] = c
	}
	p.past = p.node
	p.reset()
	p.sendJoin()
	p.MissedEvents()
	return tell
}

// Leaderless returns how long this node has had no route to a leader.
func (p *Requests) Leaderless() time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.noRouteSince.IsZero() {
		return 0
	}
	return time.Since(p.noRouteSince)
}

// Idle reports whether this node has joined, knows a leader, and has no requests, holds or
// waiters.
func (p *Requests) Idle() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.node != 0 && p.route != nil && len(p.open)+len(p.unnumbered)+len(p.held)+len(p.backlog)+len(p.claims)+len(p.pastClaims) == 0
}

// Incarnation returns this node's incarnation, or 0 while the node has not joined.
func (p *Requests) Incarnation() schema.Incarnation {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.node
}

// State is a copy of the state of Requests, for tests of a whole node.
type State struct {
	Next       schema.Ask // identifies the next command
	Floor      uint64     // all commands with lower numbers are answered
	Open       []Call     // the commands that have a number and no answer yet
	Unnumbered int        // how many commands cannot be sent yet
	Claims     int        // how many claims this incarnation has
	HasRoute   bool
}

// State returns the present state.
func (p *Requests) State() State {
	p.mu.Lock()
	defer p.mu.Unlock()
	s := State{
		Next: schema.Ask{Node: p.node, Seq: p.next}, Floor: p.floor,
		Unnumbered: len(p.unsent()), Claims: len(p.claims), HasRoute: p.route != nil,
	}
	for _, seq := range p.openSeqs() {
		s.Open = append(s.Open, *p.open[seq])
	}
	return s
}

// StateOf returns this node's view of one claim, for tests of a whole node.
func (p *Requests) StateOf(c *Claim) (s ClaimState, ended bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return c.state(), c.ended
}
