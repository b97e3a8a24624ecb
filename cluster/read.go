package cluster

import (
	"context"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/agentfeed"
	"github.com/lockerd/lockerd/cluster/internal/clientport"
	"github.com/lockerd/lockerd/cluster/internal/pace"
	"github.com/lockerd/lockerd/cluster/internal/peerwire"
	"github.com/lockerd/lockerd/cluster/internal/pending"
	"github.com/lockerd/lockerd/cluster/internal/reads"
	"github.com/lockerd/lockerd/cluster/internal/uplink"
	"github.com/lockerd/lockerd/cluster/internal/view"
	"github.com/lockerd/lockerd/fsm/schema"
)

// This file has the node's reads of the table. A server answers them with package reads, and an agent asks the
// leader. The leader's part of a linearizable read is here too.

// Status reports whether owner holds one of the locks. If not, the result names the owner of the first
// busy lock. See [fsm.View.Status]. The result Granted also has the Ending of the hold. The read is linearizable.
func (n *Node) Status(ctx context.Context, owner string, locks []string) (schema.Result, error) {
	return n.role.Status(ctx, owner, locks)
}

// Table returns all holds and waiters. Normally the read is linearizable. With stale, a server
// returns its own copy of the table, which may be older. For less than all, use [Node.Inquire].
func (n *Node) Table(ctx context.Context, stale bool) (schema.Table, error) {
	now, snap, err := n.role.Capture(ctx, stale)
	if err != nil {
		return schema.Table{}, err
	}
	var t schema.Table
	err = n.bulk.listings.Do(ctx, func() { t = snap.Table(now) })
	return t, err
}

// LocksOn returns the holds and waiters of one host. The read is linearizable. Unlike [Node.Table], it is
// cheap enough for every host of a farm to call.
func (n *Node) LocksOn(ctx context.Context, host string) (api.Locks, error) {
	return n.role.LocksOn(ctx, host)
}

// Holders describes all holds of one lock. The read is linearizable. Unlike [Node.Why], it asks no
// holder's host for a command line, so a dead host does not delay it.
func (n nodeForSessions) Holders(ctx context.Context, lock string) (api.Why, error) {
	return n.role.HoldersOf(ctx, lock)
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

// CatchUp waits until this replica has applied everything that was committed before the call. It asks
// the leader for the read index, and waits until the entry with that index is applied here.
func (srv *server) CatchUp(ctx context.Context) (reads.Point, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	defer context.AfterFunc(srv.life.Context(), func() { cancel(clientport.ErrClosed) })()
	var r reads.Point
	err := srv.router.callLeader(ctx, func(own *leaderTerm, other *uplink.Link) (err error) {
		if own != nil {
			r, err = own.readIndex(ctx)
		} else {
			r, err = readIndexOf(ctx, other)
		}
		return err
	})
	if err != nil {
		return reads.Point{}, err
	}
	return r, srv.replica.WaitFor(ctx, r.Index)
}

// readIndexOf asks another node for the read index. That node returns one only if it leads.
func readIndexOf(ctx context.Context, l *uplink.Link) (reads.Point, error) {
	b, err := l.Ask(ctx, peerwire.AskIndex, nil)
	if err != nil {
		return reads.Point{}, err
	}
	index, b, err := peerwire.Uvarint(b)
	if err != nil {
		return reads.Point{}, err
	}
	now, _, err := peerwire.Uvarint(b)
	return reads.Point{Index: index, Now: schema.Millis(now)}, err
}

// readIndex returns the index that a linearizable read has to wait for. All entries up
// to that index are committed. They include every entry whose result a client received before
// the call. After the index is read, a quorum has to confirm that this node still leads.
func (lead *leaderTerm) readIndex(ctx context.Context) (reads.Point, error) {
	index, err := lead.reads.Index(ctx)
	return reads.Point{Index: index, Now: lead.Now()}, err
}

// The first rounds of verifyLeader may only collect answers to earlier heartbeats. Later rounds follow a pause.
const (
	quickRounds = 3
	roundPause  = time.Millisecond
)

// verifyLeader asks a quorum to confirm that this node still leads in this term. An answer counts
// only if its request was sent after verifyLeader was called.
//
// If Raft.VerifyLeader is called while Raft shuts down, the result never comes. So Close makes
// new calls of verifyLeader fail, and waits for the running ones before it shuts Raft down.
func (lead *leaderTerm) verifyLeader() error {
	if !lead.server.life.Enter(&lead.server.verifying) {
		return clientport.ErrClosed
	}
	defer lead.server.verifying.Done()
	asked := lead.server.trans.Ask()
	for round := 0; ; round++ {
		// Raft also counts the answer of a learner. While the voters are silent, the rounds would follow without a pause.
		if round >= quickRounds {
			time.Sleep(roundPause)
		}
		if err := lead.raft.VerifyLeader().Error(); err != nil {
			return err
		}
		if lead.raft.CurrentTerm() != lead.term {
			return raft.ErrLeadershipLost
		}
		if lead.server.trans.Confirmed(lead.server.raftServers(), raft.ServerID(lead.self.id), lead.term, asked) {
			return nil
		}
	}
}

// committed returns the index of the last committed entry with commands, as far as this node's Raft
// knows. A read must wait for that entry even if this node has not applied it yet, because a
// follower may have applied it, and told a client of a grant.
func (lead *leaderTerm) committed() (uint64, error) {
	return reads.LastCommand(lead.server.entries, lead.replica.AppliedIndex(), lead.raft.CommitIndex())
}

// Ended returns why a hold has ended. The result is CauseNone if the hold has not ended, or if the
// server has forgotten the cause. Each server remembers the causes only for the holds that ended
// most recently. An agent asks the leader.
func (n *Node) Ended(ctx context.Context, f schema.Fence) (schema.Cause, error) {
	return n.role.Ended(ctx, f)
}

// Subscribe returns a channel with the events that this node's replica applies from now on,
// and a function that cancels the subscription. The parameter buffer is the channel's capacity. The
// channel is closed when the subscription is cancelled, or the node stops. It is also closed if it
// would miss an event: because it is full, or because a snapshot replaces the table.
func (n *Node) Subscribe(buffer int) (<-chan schema.Event, func()) { return n.events.Subscribe(buffer) }

// Service says whether a named job runs now. The read is linearizable.
func (n *Node) Service(ctx context.Context, q view.ServiceQuery) (api.Service, error) {
	if n.server != nil {
		return n.server.ReadService(ctx, q)
	}
	return peerwire.Decoded[api.Service](n.router.askServer(ctx, peerwire.AskService, peerwire.MustJSON(q)))
}

// FollowEvents is Subscribe for an agent: see [agentfeed.Follow]. The events come from the server that leads
// now, also after a change of the leader.
func (n *Node) FollowEvents(ctx context.Context, user string, admin bool) (events <-chan api.Event, stop func(), err error) {
	err = n.router.callLeader(ctx, func(_ *leaderTerm, leader *uplink.Link) (err error) {
		events, stop, err = agentfeed.Follow(ctx, func(ctx context.Context, q agentfeed.Query) (agentfeed.Batch, error) {
			q.User, q.Admin = user, admin
			return peerwire.Decoded[agentfeed.Batch](leader.Ask(ctx, peerwire.AskEvents, peerwire.MustJSON(q)))
		})
		return finalIfAnswered(err)
	})
	return events, stop, err
}

// bulk paces the reads whose cost grows with the table. There are two gates, because a comparison may
// bring a missed grant, and must not wait for listings.
type bulk struct {
	hosts    *pace.Gate // what concerns one host: comparisons, and the list of its holds
	listings *pace.Gate // the whole table
}

func newBulk() bulk {
	// A single listing runs at full speed.
	return bulk{hosts: pace.New(20 * time.Millisecond), listings: pace.New(time.Second)}
}

// Listings is the gate for the listings of the client port and the HTTP port.
func (n *Node) Listings() *pace.Gate { return n.bulk.listings }

// comparison paces an answerer that reads the replica, and makes its read linearizable. A question
// that is repeated while it waits is worked on once.
func (srv *server) comparison(method byte, read answerer) answerer {
	return func(ctx context.Context, payload []byte) ([]byte, error) {
		_, err := srv.CatchUp(ctx)
		if err != nil {
			return nil, err
		}
		return srv.bulk.hosts.Share(ctx, string(method)+string(payload), func() ([]byte, error) { return read(ctx, payload) })
	}
}

// answerTable answers peerwire.AskTable. All nodes that wait for the table get the same copy.
func (srv *server) answerTable(ctx context.Context, payload []byte) ([]byte, error) {
	if stale := len(payload) == 1 && payload[0] == 1; !stale {
		_, err := srv.CatchUp(ctx)
		if err != nil {
			return nil, err
		}
	}
	return srv.bulk.listings.Share(ctx, "table", func() (b []byte, err error) {
		_, snap := srv.replica.Capture()
		err = snap.Encode(func(chunk []byte) error { b = append(b, chunk...); return nil })
		return b, err
	})
}
