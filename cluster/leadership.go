package cluster

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"sync"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/pending"
	"github.com/lockerd/lockerd/cluster/internal/raftnet"
	"github.com/lockerd/lockerd/cluster/internal/readindex"
	"github.com/lockerd/lockerd/fsm"
)

const (
	// While some hold or order has a deadline, the leader writes its time to the log at least once
	// per tickEvery. A new leader continues from the last time in the log, so it loses at most this
	// much of the time that its predecessor counted.
	tickEvery = 5 * time.Second

	nodeCheckEvery = time.Second

	// emptyGrace caps Config.NodeGrace for a node without waiters. Ending such a node's incarnation
	// (see giveUpNodes) loses nothing. While the disconnected node stays in the table, every order for
	// all nodes is refused.
	emptyGrace = 10 * time.Second
)

// watchLeadership receives Raft's notices that this node now leads, or no longer leads. Raft
// blocks until a notice is received, so watchLeadership receives each one at once. It passes
// the latest one to serveTerms, which may be busy.
func (n *Node) watchLeadership(notify <-chan bool) {
	latest := make(chan bool, 1)
	// Do not use Node.run here: it starts no goroutine once the node has stopped, and Close would
	// then wait in vain for serveTerms to end.
	var serving sync.WaitGroup
	serving.Go(func() { n.serveTerms(latest) })
	defer serving.Wait()
	for {
		select {
		case <-n.ctx.Done():
			return
		case leads := <-notify:
			select {
			case <-latest:
			default:
			}
			latest <- leads
		}
	}
}

// serveTerms runs serveTerm for each term in which this node leads, one after the other. Every notice
// ends the running call of serveTerm, even a notice that this node leads: it may have lost one term and
// won a later one in between.
func (n *Node) serveTerms(notices <-chan bool) {
	// Close waits for termsOver before it shuts Raft down, because a call into Raft after the shutdown
	// would never be answered.
	defer close(n.termsOver)
	next := func() (leads bool) {
		select {
		case leads = <-notices:
		case <-n.ctx.Done():
		}
		return leads && n.ctx.Err() == nil
	}
	for n.ctx.Err() == nil {
		for leads := next(); leads; {
			ctx, cancel := context.WithCancel(n.ctx)
			var term sync.WaitGroup
			term.Go(func() { n.serveTerm(ctx) })
			leads = next()
			cancel()
			term.Wait()
		}
	}
}

// serveTerm serves one term as leader, from the term's first entry until ctx ends.
func (n *Node) serveTerm(ctx context.Context) {
	// Until an entry of this term is applied, the table may lack commands that earlier leaders
	// have committed and answered.
	if err := raftnet.BeginTerm(ctx, n.raft.Barrier); errors.Is(err, raftnet.ErrTransferStuck) {
		n.fail(err)
		return
	} else if err != nil {
		n.log.Warn("this node was elected, but cannot begin to lead", "error", err)
		return
	}
	term := n.raft.CurrentTerm()
	var base fsm.Millis
	n.replica.View(func(m *fsm.Machine) { base = m.Now() })
	known := n.syncConnected(base)
	lead := newLeaderTerm(n.raft, term, base)
	lead.wallClock = n.cfg.wallClock
	lead.writeUnixTime.Store(n.format() >= fsm.FormatRuns)
	lead.refuse = func(c fsm.Command) (string, bool) { return n.refuse(lead, c) }
	lead.reads = &readindex.Checker{
		Committed: n.committed,
		Verify:    func() error { return n.verifyLeader(term) },
		Run:       n.run,
	}
	var jobs sync.WaitGroup
	jobs.Go(func() { lead.run(ctx) })
	jobs.Go(func() { n.tick(ctx, lead) })
	jobs.Go(func() { n.giveUpNodes(ctx, lead) })
	jobs.Go(func() { n.trackConnections(ctx, lead, known) })
	jobs.Go(func() { n.reconcileMembers(ctx, lead) })
	jobs.Go(func() { n.poll(ctx, lead) })
	if base == 0 { // a new cluster: even its first requests should have the latest format
		n.useLatestFormat(ctx, lead)
	}
	n.leading.Store(lead)
	n.reroute()
	n.log.Info("leading", "term", term)
	<-ctx.Done()
	n.leading.Store(nil)
	n.reroute()
	jobs.Wait()
	n.log.Info("no longer leading", "term", term)
}

// tick advances the replicated time when a hold or an order reaches its deadline. It also does so
// every tickEvery while any hold or order has a deadline.
func (n *Node) tick(ctx context.Context, lead *leaderTerm) {
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-n.applied:
		case <-timer.C:
			if n.tickDue(lead.now()) {
				if _, err := lead.do(ctx, fsm.Tick{}); err != nil {
					if ctx.Err() == nil && !errors.Is(err, errNotLeading) && !refusesAll(err) {
						n.log.Warn("cannot advance the replicated time: holds last longer than their limit until this succeeds", "error", err)
					}
					pause(ctx, pending.ResendPause) // during a transfer of the leadership, Raft refuses at once
				}
			}
		}
		if due, ok := n.deadline(); ok {
			var wait time.Duration
			if now := lead.now(); due > now {
				wait = min(time.Duration(due-now)*time.Millisecond, tickEvery)
			}
			timer.Reset(wait)
		}
	}
}

// tickDue reports whether a hold or an order has reached its deadline. It also returns true if
// some hold or order has a deadline and the leader's clock is at least tickEvery ahead of the
// replicated time.
func (n *Node) tickDue(now fsm.Millis) (due bool) {
	n.replica.View(func(m *fsm.Machine) {
		end, ok := m.NextDeadline()
		due = ok && (end <= now || now >= m.Now()+fsm.Millis(tickEvery/time.Millisecond))
	})
	return due
}

func (n *Node) deadline() (due fsm.Millis, ok bool) {
	n.replica.View(func(m *fsm.Machine) { due, ok = m.NextDeadline() })
	return due, ok
}

// giveUpNodes ends the incarnations that have been disconnected for Config.NodeGrace, or for emptyGrace
// if none of their clients waits for a lock. The grace counts from the node's last contact with this
// leader. But it starts no earlier than when this leader first saw the incarnation in the table. That
// gives nodes time to connect to a new leader, or after they have just joined.
func (n *Node) giveUpNodes(ctx context.Context, lead *leaderTerm) {
	since := make(map[fsm.Incarnation]time.Time) // when this leader first saw the incarnation
	t := time.NewTicker(nodeCheckEvery)
	defer t.Stop()
	for {
		nodes, grace := n.nodeGraces()
		own := n.pending.Incarnation()
		alive := make(map[fsm.Incarnation]bool, len(nodes))
		for _, node := range nodes {
			inc := node.Incarnation
			alive[inc] = true
			if since[inc].IsZero() {
				since[inc] = time.Now()
			}
			silence := min(time.Since(n.peers.lastHeard(inc)), time.Since(since[inc]))
			if inc == own || silence < grace[inc] {
				continue
			}
			n.log.Info("node disconnected for too long: withdrawing its waiters", "node", node.Name, "incarnation", inc)
			if _, err := lead.do(ctx, fsm.NodeGone{Node: inc}); err != nil && ctx.Err() != nil {
				return // after any other error, the next round tries again
			}
		}
		n.peers.forget(alive)
		maps.DeleteFunc(since, func(inc fsm.Incarnation, _ time.Time) bool { return !alive[inc] })
		select {
		case <-ctx.Done():
			return
		case <-t.C:
		}
	}
}

// nodeGraces returns the nodes in the table, and how long each may stay disconnected.
func (n *Node) nodeGraces() (nodes []fsm.Node, grace map[fsm.Incarnation]time.Duration) {
	grace = make(map[fsm.Incarnation]time.Duration)
	n.replica.View(func(m *fsm.Machine) {
		nodes = m.Nodes()
		for _, node := range nodes {
			d := n.cfg.NodeGrace
			if !m.Waits(node.Incarnation) {
				d = min(d, emptyGrace)
			}
			grace[node.Incarnation] = d
		}
	})
	return nodes, grace
}

// refuse is the function for leaderTerm.refuse. While the disk is nearly full, it refuses requests for
// locks. The exception is a repeated request. If that were refused, a waiter whose node has stopped
// could not ask again at another node, and would lose its place in the queue.
func (n *Node) refuse(lead *leaderTerm, c fsm.Command) (reason string, soon bool) {
	accept := true
	if a, ok := c.(fsm.Acquire); ok && n.space.IsLow() {
		n.replica.View(func(m *fsm.Machine) { accept = m.Repeats(a) })
	}
	if accept {
		return "", false
	}
	return fmt.Sprintf("the disk of leader %s is nearly full: new locks are refused until it has space", n.cfg.Name), n.space.MayHandOver(lead.from)
}
