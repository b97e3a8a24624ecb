package nemesis

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/lockerd/lockerd/internal/rules/ctxtime"
	"github.com/lockerd/lockerd/jepsen/internal/db"
	"github.com/lockerd/lockerd/jepsen/internal/history"
)

// memberNote is the value of Op.F in notes about servers that are removed and replaced.
const memberNote = "member"

// note adds a note about a current fault to the history.
func (e *Env) note(kind, format string, args ...any) {
	e.Rec.Add(history.Op{Process: history.Nemesis, Type: history.Info, F: kind, Value: fmt.Sprintf(format, args...)})
}

// transferPause is the mean time between two transfers of the leadership.
const transferPause = 700 * time.Millisecond

// transfer transfers the leadership again and again.
func transfer(ctx context.Context, e *Env, rng *rand.Rand) (string, func() error, error) {
	did := ""
	err := db.Await(ctx, "a hand-over", func() (err error) {
		did, err = e.handOver(ctx, rng)
		return err
	})
	if err != nil {
		return "", nil, err
	}
	untilHealed, stop := context.WithCancel(context.Background())
	done := make(chan struct{})
	go func() {
		defer close(done)
		for ctxtime.Sleep(untilHealed, time.Duration((0.5+rng.Float64())*float64(transferPause))) == nil {
			// Do not cancel a transfer that has begun, because its outcome would be unknown.
			did, err := e.handOver(context.Background(), rng)
			if err != nil {
				did = err.Error()
			}
			e.note("transfer", "%s", did)
		}
	}()
	return did, func() error { stop(); <-done; return nil }, nil
}

// handOver asks a random node to transfer the leadership, and checks that there is a new term.
// It returns an error if the request is refused, or if its outcome is unknown. The caller can
// simply try again.
func (e *Env) handOver(ctx context.Context, rng *rand.Rand) (did string, err error) {
	was, term := e.Cluster.Leader(ctx)
	if was == nil {
		return "", errors.New("there is no leader")
	}
	others := slices.DeleteFunc(e.shuffled(rng), func(n *db.Node) bool { return n == was })
	to := others[0].Name
	if rng.IntN(3) == 0 {
		to = "" // the cluster chooses
	}
	is, err := e.anyNode(rng).Transfer(ctx, to)
	if err != nil {
		return "", fmt.Errorf("from %s to %q: %w", was.Name, to, err)
	}
	if _, now := e.Cluster.Leader(ctx); now <= term {
		return "", fmt.Errorf("from %s to %q: %s is reported as the new leader, but the term is %d, want more than %d", was.Name, to, is, now, term)
	}
	return was.Name + " to " + is, nil
}

// replace removes servers and adds new ones in their place, one after the other. It replaces a
// majority, but at least three servers. A cluster of three therefore gets three new servers.
func replace(ctx context.Context, e *Env, rng *rand.Rand) (string, func() error, error) {
	some := e.shuffled(rng)[:max(3, len(e.Cluster.Nodes)/2+1)]
	for _, n := range some {
		n.Excuse()
		id, err := e.remove(ctx, rng, n)
		if err == nil {
			err = e.replaceRemoved(ctx, n, id)
		}
		if err != nil {
			return "", nil, err
		}
	}
	return namesOf(some), nil, nil
}

// member removes one server, or a minority of the servers, from the cluster. The leader may be
// among them. In a third of the cases, each server is killed before its removal and started again
// afterwards. A removed server may end when it learns of its removal. It keeps its data until the
// fault is healed: the returned function wipes the disk, and starts a new server there. The remaining
// voters can always elect a leader.
func member(ctx context.Context, e *Env, rng *rand.Rand) (string, func() error, error) {
	gone := []*db.Node{e.pickNode(ctx, rng)}
	if n := len(e.Cluster.Nodes); n > 3 && rng.IntN(2) == 0 {
		gone = e.shuffled(rng)[:(n-1)/2]
	}
	did := "removed"
	down := rng.IntN(3) == 0
	var ids []string
	for i, n := range gone {
		did += " " + n.Name
		n.Excuse() // it may end when it learns of its removal
		if down {
			n.Kill()
		}
		id, err := e.remove(ctx, rng, n)
		if err != nil {
			return did, e.replaceAllRemoved(gone[:i], ids), err
		}
		ids = append(ids, id)
		if down {
			did += " (was down)"
			if err := n.StartExcused(); err != nil {
				return did, e.replaceAllRemoved(gone[:i+1], ids), err
			}
		}
	}
	return did, e.replaceAllRemoved(gone, ids), nil
}

// replaceAllRemoved returns a heal function that replaces the removed servers.
func (e *Env) replaceAllRemoved(gone []*db.Node, ids []string) func() error {
	return func() error {
		ctx, cancel := context.WithTimeout(context.Background(), injectTime)
		defer cancel()
		for i, n := range gone {
			if err := e.replaceRemoved(ctx, n, ids[i]); err != nil {
				return err
			}
		}
		return nil
	}
}

// remove removes a server and returns its id. It repeats the request until the server has no
// vote any more.
func (e *Env) remove(ctx context.Context, rng *rand.Rand, n *db.Node) (id string, err error) {
	err = db.Await(ctx, "the id of "+n.Name, func() error {
		id, err = e.idOf(ctx, n)
		return err
	})
	if err != nil {
		return "", err
	}
	idOrName := id
	if rng.IntN(2) == 0 {
		idOrName = n.Name
	}
	last := ""
	return id, db.Await(ctx, n.Name+" to be removed", func() error {
		via := e.anyNode(rng)
		err := via.Remove(ctx, idOrName)
		idOrName = id // a new server may get the same name, but never the same id
		if err == nil {
			e.note(memberNote, "%s removed %s", via.Name, n.Name)
			return e.checkRemoved(ctx, id)
		}
		// In spite of the error, this request or an earlier one may have removed the server.
		if e.checkRemoved(ctx, id) == nil {
			e.note(memberNote, "%s is removed, though %s says: %v", n.Name, via.Name, err)
			return nil
		}
		if err.Error() != last {
			last = err.Error()
			e.note(memberNote, "%s: %v", via.Name, err)
		}
		return err
	})
}

// idOf returns the id of a node's server. It searches by address, because the other nodes may
// not know the name of the server yet.
func (e *Env) idOf(ctx context.Context, n *db.Node) (string, error) {
	voters, err := e.Cluster.Voters(ctx)
	if err != nil {
		return "", err
	}
	for _, s := range voters {
		if s.Addr == n.Peer() {
			return s.ID, nil
		}
	}
	return "", fmt.Errorf("%s has no vote; the voters are %v", n.Name, voters)
}

// checkRemoved returns nil if the server has no vote any more.
func (e *Env) checkRemoved(ctx context.Context, id string) error {
	voters, err := e.Cluster.Voters(ctx)
	if err != nil {
		return err
	}
	if slices.ContainsFunc(voters, func(s db.Server) bool { return s.ID == id }) {
		return fmt.Errorf("%s still has its vote", id)
	}
	return nil
}

// replaceRemoved wipes the disk of a removed server, starts a new server in its place, and waits
// until the new server has a vote.
func (e *Env) replaceRemoved(ctx context.Context, n *db.Node, id string) error {
	state := "still ran"
	if !n.Running() {
		state = "had ended"
	}
	back := false
	if err := db.Await(ctx, "the leader's list of voters", func() error {
		voters, err := e.Cluster.Voters(ctx)
		back = slices.ContainsFunc(voters, func(s db.Server) bool { return s.ID == id })
		return err
	}); err != nil {
		return err
	}
	if back {
		return fmt.Errorf("%s was removed, but has a vote again (id %s)", n.Name, id)
	}
	n.Kill()
	if err := errors.Join(n.Disk.Wipe(), n.Start()); err != nil {
		return err
	}
	began := time.Now()
	err := db.Await(ctx, n.Name+" to have a vote", func() error {
		s, err := n.Status(ctx, false)
		if err != nil {
			return err
		}
		if s.ID == id {
			return fmt.Errorf("%s has its old id, although its disk was wiped", n.Name)
		}
		voters, err := e.Cluster.Voters(ctx)
		if err == nil && !slices.ContainsFunc(voters, func(v db.Server) bool { return v.ID == s.ID }) {
			err = fmt.Errorf("the voters are %v", voters)
		}
		return err
	})
	if err == nil {
		err = n.AwaitReady(ctx)
	}
	if err != nil {
		return fmt.Errorf("replace %s: %w", n.Name, err)
	}
	e.note(memberNote, "%s, which %s, was replaced after %v", n.Name, state, time.Since(began).Round(time.Millisecond))
	return nil
}
