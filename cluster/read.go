package cluster

import (
	"context"
	"fmt"
	"slices"

	"github.com/hashicorp/raft"

	"github.com/lockerd/lockerd/cluster/internal/clientport"
	"github.com/lockerd/lockerd/cluster/internal/peerwire"
	"github.com/lockerd/lockerd/cluster/internal/pending"
	"github.com/lockerd/lockerd/cluster/internal/readindex"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/transport"
)

// Status reports whether owner holds one of the locks. If not, the result names the owner of the first
// busy lock. See [fsm.Machine.Status]. The read is linearizable.
func (n *Node) Status(ctx context.Context, owner string, locks []string) (fsm.Result, error) {
	if n.replica == nil {
		b, err := n.askServer(ctx, peerwire.AskStatus, mustJSON(peerwire.StatusQuery{Owner: transport.ToUTF8(owner), Locks: transport.ListToUTF8(locks)}))
		if err != nil {
			return fsm.Result{}, err
		}
		res, _, err := fsm.DecodeResult(b)
		return res, err
	}
	var res fsm.Result
	err := n.view(ctx, func(m *fsm.Machine) { res = m.Status(owner, locks) })
	return res, err
}

// Table returns all holds and waiters. Normally the read is linearizable. With stale, a server
// returns its own copy of the table, which may be older.
func (n *Node) Table(ctx context.Context, stale bool) (fsm.Table, error) {
	now, snap, err := n.capture(ctx, stale)
	if err != nil {
		return fsm.Table{}, err
	}
	return snap.Table(now), nil
}

// capture takes a snapshot of the table. An agent gets it from a server.
func (n *Node) capture(ctx context.Context, stale bool) (fsm.Millis, *fsm.Snapshot, error) {
	if n.replica == nil {
		flag := []byte{0}
		if stale {
			flag[0] = 1
		}
		b, err := n.askServer(ctx, peerwire.AskTable, flag)
		if err != nil {
			return 0, nil, err
		}
		m, err := fsm.Restore(b)
		if err != nil {
			return 0, nil, fmt.Errorf("read the table that a server sent: %w", err)
		}
		var r readIndex // fetched for r.now, since m.Now advances only with log entries
		if l := n.leaderLink(); l != nil {
			r, _ = readIndexOf(ctx, l)
		}
		return max(m.Now(), r.now), m.Snapshot(), nil
	}
	var leaderTime fsm.Millis
	if !stale {
		r, err := n.catchUp(ctx)
		if err != nil {
			return 0, nil, err
		}
		leaderTime = r.now
	}
	now, snap := n.replica.Capture()
	return max(now, leaderTime), snap, nil
}

// view calls f with a table that contains everything that was committed before the call.
func (n *Node) view(ctx context.Context, f func(*fsm.Machine)) error {
	if _, err := n.catchUp(ctx); err != nil {
		return err
	}
	n.replica.View(f)
	return nil
}

// claimBatch is the largest number of claims in one question. Even with the longest names, the
// question is smaller than maxPeerRequest.
const claimBatch = 40

// readClaimStates fills in what the table says about the requests in list. The requests may come
// from any node.
func (n *Node) readClaimStates(ctx context.Context, list []pending.ClaimState) error {
	if n.replica == nil {
		for part := range slices.Chunk(list, claimBatch) {
			got, err := decoded[[]pending.ClaimState](n.askServer(ctx, peerwire.AskClaimStates, mustJSON(recoded(part, transport.ListToUTF8))))
			if err != nil {
				return err
			}
			if len(got) != len(part) {
				return peerwire.ErrGarbage
			}
			copy(part, recoded(got, transport.ListFromUTF8))
		}
		return nil
	}
	return n.view(ctx, func(m *fsm.Machine) {
		for i := range list {
			list[i].ReadFrom(m)
		}
	})
}

// recoded returns a copy of list with all owners and lock names converted by f. They may contain
// any bytes, but JSON carries only UTF-8.
func recoded(list []pending.ClaimState, f func([]string) []string) []pending.ClaimState {
	list = slices.Clone(list)
	for i, s := range list {
		list[i].Owner, list[i].Locks = f([]string{s.Owner})[0], f(s.Locks)
	}
	return list
}

// catchUp waits until this replica has applied everything that was committed before the call. It asks
// the leader for the read index, and waits until the entry with that index is applied here.
func (n *Node) catchUp(ctx context.Context) (readIndex, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(n.ctx, func() { cancel(clientport.ErrClosed) })()
	var r readIndex
	err := n.callLeader(ctx, func(own *leaderTerm, other *link) (err error) {
		if own != nil {
			r, err = n.ownReadIndex(ctx)
		} else {
			r, err = readIndexOf(ctx, other)
		}
		return err
	})
	if err != nil {
		return readIndex{}, err
	}
	return r, n.replica.WaitFor(ctx, r.index)
}

// readIndexOf asks another node for the read index. That node returns one only if it leads.
func readIndexOf(ctx context.Context, l *link) (readIndex, error) {
	b, err := l.ask(ctx, peerwire.AskIndex, nil)
	if err != nil {
		return readIndex{}, err
	}
	index, b, err := peerwire.Uvarint(b)
	if err != nil {
		return readIndex{}, err
	}
	now, _, err := peerwire.Uvarint(b)
	return readIndex{index: index, now: fsm.Millis(now)}, err
}

// ownReadIndex returns the read index of this node, which must be the leader. All entries up
// to that index are committed. They include every entry whose result a client received before
// the call. After the index is read, a quorum has to confirm that this node still leads.
func (n *Node) ownReadIndex(ctx context.Context) (readIndex, error) {
	lead := n.leading.Load()
	if lead == nil {
		return readIndex{}, errNotLeading
	}
	index, err := lead.reads.Index(ctx)
	return readIndex{index: index, now: lead.now()}, err
}

// verifyLeader asks a quorum to confirm that this node still leads in a term. An answer counts
// only if its request was sent after verifyLeader was called.
//
// If Raft.VerifyLeader is called while Raft shuts down, the result never comes. So Close makes
// new calls of verifyLeader fail, and waits for the running ones before it shuts Raft down.
func (n *Node) verifyLeader(term uint64) error {
	n.mu.Lock()
	if n.stopped {
		n.mu.Unlock()
		return clientport.ErrClosed
	}
	n.verifying.Add(1)
	n.mu.Unlock()
	defer n.verifying.Done()
	asked := n.trans.Ask()
	for {
		// Each round waits for the answers of a quorum, so this is no busy loop.
		if err := n.raft.VerifyLeader().Error(); err != nil {
			return err
		}
		if n.raft.CurrentTerm() != term {
			return raft.ErrLeadershipLost
		}
		if n.trans.Confirmed(n.raftServers(), raft.ServerID(n.id), term, asked) {
			return nil
		}
	}
}

// committed returns the index of the last committed entry with commands, as far as this node's Raft
// knows. A read must wait for that entry even if this node has not applied it yet, because a
// follower may have applied it, and told a client of a grant.
func (n *Node) committed() (uint64, error) {
	return readindex.LastCommand(n.entries, n.replica.AppliedIndex(), n.raft.CommitIndex())
}

// readIndex is the log index that a linearizable read has to wait for, together with the leader's
// replicated time. That time is ahead of the table's if no entry was written lately.
type readIndex struct {
	index uint64
	now   fsm.Millis
}

// Ended returns why a hold has ended. The result is CauseNone if the hold has not ended, or if the
// server has forgotten the cause. Each server remembers the causes only for the holds that ended
// most recently. An agent asks the leader.
func (n *Node) Ended(ctx context.Context, f fsm.Fence) (fsm.Cause, error) {
	if n.replica == nil {
		return decoded[fsm.Cause](n.askServer(ctx, peerwire.AskEnded, mustJSON(f)))
	}
	if _, err := n.catchUp(ctx); err != nil {
		return fsm.CauseNone, err
	}
	return n.replica.Cause(f), nil
}

// Subscribe returns a channel with the events that this node's replica applies from now on,
// and a function that cancels the subscription. The parameter buffer is the channel's capacity. The
// channel is closed when the subscription is cancelled, or the node stops. It is also closed if it
// would miss an event: because it is full, or because a snapshot replaces the table.
func (n *Node) Subscribe(buffer int) (<-chan fsm.Event, func()) { return n.events.Subscribe(buffer) }
