package cluster

import (
	"context"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/fsm/schema"
)

// commandWait bounds the wait for command lines from another node.
const commandWait = 300 * time.Millisecond

// Commands returns the command lines of processes, or "" for those that are not known. The table does
// not store command lines, so a server asks a node on each process's host. An agent returns only the
// command lines of its own host.
func (n *Node) Commands(ctx context.Context, list []schema.Process) []string {
	lines := n.ownCommands(list)
	if n.server != nil {
		n.server.peers.AskCommands(ctx, list, lines, commandWait)
	}
	return lines
}

// ownCommands returns the command lines of the processes on this host.
func (n *Node) ownCommands(list []schema.Process) []string {
	return n.commandLines.Read(n.liveness.Place(), list, commandWait/2)
}

// Why describes the holders, the queue and the last runs of a lock. The read is linearizable. If
// the queue is long, Why lists only the first waiters, and later ones whose owner ends with the
// string asker.
func (n *Node) Why(ctx context.Context, lock, asker string) (api.Why, error) {
	return n.role.Why(ctx, lock, asker)
}

func (srv *server) CommandLines(ctx context.Context, list []schema.Process) []string {
	return srv.commands(ctx, list)
}
