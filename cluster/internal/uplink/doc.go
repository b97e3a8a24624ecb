// Package uplink is a node's end of its connections to the servers. Package peers has the other end, and explains the terms.
//
// Each node, server or agent, has one [Link] to every other server. Commands and questions go up the link.
// Results, events and the server's own questions, called queries, come down. A connection begins with the node's
// hello, and the server's welcome. Package peerwire has the frames.
//
// The node calls [New] and Run for each server. Run dials again after every failure, until its context ends.
// Any goroutine may call Send and Ask. Send drops a command while the link is down, and Ask then fails at once:
// the caller retries. The link passes all other news to its [Owner].
//
// A link sends a ping every second, and ends a connection on which nothing arrives. An agent without work rests,
// which means that it sends few pings. All links of a node share one [Rest]. The node must call Rest.End
// whenever it gets work.
//
// A link reports that a server's process has ended only on evidence: the port of a server that has answered before
// refuses the connection, or another process of that server answers there.
package uplink

import (
	"context"
	"net"

	"github.com/lockerd/lockerd/cluster/internal/peerwire"
	"github.com/lockerd/lockerd/cluster/internal/pidwatch"
	"github.com/lockerd/lockerd/fsm/schema"
)

// Owner is what a link needs from its node. The link holds no mutex during these calls.
type Owner interface {
	Dial(ctx context.Context, addr string) (net.Conn, error)
	Hello() peerwire.Hello
	// PingState returns what a ping tells the server.
	PingState() (inc schema.Incarnation, flags byte)
	// Idle reports whether the node may rest.
	Idle() bool
	// HasOtherServer reports whether the node is an agent, and is connected to some server.
	HasOtherServer() bool
	// WatchSource returns the source for the server's watches.
	WatchSource() pidwatch.Source

	// Refused is called when the server refuses the connection for a new reason.
	Refused(w peerwire.Welcome)
	LinkUp(w peerwire.Welcome)
	LinkDown()
	// ServerDied is called when the server's process has ended.
	ServerDied(id string)
	// Handle handles a frame that does not answer the link's own pings and questions. It must not keep b.
	Handle(l *Link, kind byte, b []byte) error
}
