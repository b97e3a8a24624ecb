package cluster

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/clientport"
	"github.com/lockerd/lockerd/cluster/internal/peerwire"
	"github.com/lockerd/lockerd/cluster/internal/pending"
	"github.com/lockerd/lockerd/cluster/internal/uplink"
)

// callLeader runs the function call until it succeeds. If this node leads, call gets the node's present
// term as own. Otherwise own is nil, and call gets the link to the leader as other.
//
// A finalError or peerwire.ErrGarbage (an undecodable answer) is returned immediately. After any other
// error, callLeader retries as soon as the route to the leader changes, or after pending.ResendPause on the same route.
// If there has been no leader for longer than Config.NoLeaderGrace, it gives up with errNoLeader.
func (rt *router) callLeader(ctx context.Context, call func(own *leaderTerm, other *uplink.Link) error) error {
	for {
		changed := rt.leaderChanged()
		var err error = errNoLeader
		if own, other := rt.leading.Load(), rt.leaderLink(); own != nil || other != nil {
			err = call(own, other)
		}
		var final finalError
		switch {
		case errors.As(err, &final):
			return final.error
		case err == nil, errors.Is(err, peerwire.ErrGarbage):
			return err
		}
		if err := rt.awaitLeader(ctx, changed, err); err != nil {
			return err
		}
	}
}

// finalError is an error that callLeader returns at once: another leader would answer the same.
type finalError struct{ error }

// finalIfAnswered marks err as final if it is the other node's answer (a uplink.RemoteError), so that
// callLeader retries only if no answer came.
func finalIfAnswered(err error) error {
	var remote uplink.RemoteError
	if errors.As(err, &remote) {
		return finalError{err}
	}
	return err
}

// awaitLeader waits until another try may succeed. err is the error of the last try.
func (rt *router) awaitLeader(ctx context.Context, changed <-chan struct{}, err error) error {
	pause, leaderless := pending.ResendPause, rt.pending.Leaderless()
	if leaderless > rt.cfg.NoLeaderGrace {
		return rt.noLeader()
	}
	if leaderless > 0 { // only a new route helps, and thousands of callers may wait for it
		pause += rt.cfg.NoLeaderGrace - leaderless
	}
	t := time.NewTimer(pause)
	defer t.Stop()
	select {
	case <-changed:
	case <-t.C:
	case <-rt.life.Context().Done():
		return clientport.ErrClosed
	case <-ctx.Done():
		return fmt.Errorf("%w (%w)", context.Cause(ctx), err)
	}
	return nil
}

// askServer sends an agent's question to the leader's node and returns the answer.
func (rt *router) askServer(ctx context.Context, method byte, payload []byte) (answer []byte, err error) {
	err = rt.callLeader(ctx, func(_ *leaderTerm, leader *uplink.Link) (err error) {
		answer, err = leader.Ask(ctx, method, payload)
		return finalIfAnswered(err)
	})
	return answer, err
}
