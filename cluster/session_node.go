package cluster

import (
	"context"
	"net"

	"github.com/lockerd/lockerd/cluster/internal/clientport"
	"github.com/lockerd/lockerd/cluster/internal/liveness"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/pidprobe"
)

// nodeForSessions makes Node implement clientport.Node. The wrapper is needed because that
// interface returns clientport.Claim where Node returns *Claim.
type nodeForSessions struct{ *Node }

func (n nodeForSessions) Acquire(ctx context.Context, a fsm.Acquire, notify func(fsm.Event)) (clientport.Claim, fsm.Result, error) {
	return n.Node.Acquire(ctx, a, notify)
}

func (n nodeForSessions) Attach(ctx context.Context, owner string, fence fsm.Fence, notify func(fsm.Event)) (clientport.Claim, fsm.Result, error) {
	c, res, err := n.Node.Attach(ctx, owner, fence, notify)
	if err != nil {
		return nil, res, err
	}
	return c, res, nil
}

// Stopped reports whether a process of this host has been stopped by a signal. It returns
// false if this node cannot tell.
func (n nodeForSessions) Stopped(p fsm.Process) bool {
	return n.liveness.Watching() && n.liveness.Place().Counts(p) && pidprobe.Stopped(liveness.Probed(p))
}

// HostAt returns the name of the host at ip, or this host's name if ip is nil. For other hosts, it uses
// the name that a node there has announced in gossip. Without such a node, it returns ip as text.
func (n nodeForSessions) HostAt(ip net.IP) string {
	if ip == nil {
		return n.host
	}
	if n.gossip != nil {
		for _, m := range n.gossip.All() {
			if m.Host != "" && m.IP.Equal(ip) {
				return m.Host
			}
		}
	}
	return ip.String()
}

var _ clientport.Node = nodeForSessions{}
