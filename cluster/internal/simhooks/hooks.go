// Package simhooks has the parts of a node that package simulation replaces or observes.
package simhooks

import (
	"time"

	"github.com/lockerd/lockerd/cluster/internal/datadir"
	"github.com/lockerd/lockerd/cluster/internal/replica"
)

// Hooks belong to one node.
type Hooks struct {
	Machine   *datadir.Machine
	PastBoots []string // they replace the earlier boots in the data directory
	WallClock func() time.Time

	// Opened is called when a server has started. The function leadingTerm returns 0 unless the server leads.
	Opened func(r *replica.Replica, leadingTerm func() uint64)
}
