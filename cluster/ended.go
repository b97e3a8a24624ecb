package cluster

import (
	"context"

	"github.com/lockerd/lockerd/cluster/internal/peerwire"
	"github.com/lockerd/lockerd/fsm"
)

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
