package hosts

import (
	"context"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/liveness"
	"github.com/lockerd/lockerd/fsm/schema"
)

// Node is a node that watches processes, as a server sees it.
type Node struct {
	Host         string
	Place        liveness.Place
	Computer     schema.Computer
	Since, Heard time.Time // the start of its connection, and its last message
	Left         bool      // the connection has ended
	Leads        bool
}

// Origin returns the host and the boot of the node.
func (n *Node) Origin() schema.Origin { return schema.Origin{Host: n.Host, Boot: n.Place.Boot} }

// Record describes the node for the table.
func (n *Node) Record() *schema.Host {
	r := &schema.Host{Origin: n.Origin(), Node: true, Below: n.Place.Below, Computer: n.Computer}
	for _, name := range n.Place.Hosts {
		if name != n.Host {
			r.Alias = name
		}
	}
	return r
}

// PowerOff lets the leader switch off a silent host whose locks are wanted.
type PowerOff struct {
	// Run returns nil only if the host is off. It must return when its context ends. The host's name has
	// only letters, digits, dots, hyphens and underscores. If Run is nil, no host is switched off.
	Run func(ctx context.Context, host string) error
	// After is how long the host must have been silent. It is also the pause after a failure.
	After time.Duration
}
