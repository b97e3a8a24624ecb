package cluster

import (
	"fmt"
	"sync"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/datadir"
	"github.com/lockerd/lockerd/cluster/internal/liveness"
	"github.com/lockerd/lockerd/cluster/internal/peerwire"
	"github.com/lockerd/lockerd/cluster/internal/raftnet"
	"github.com/lockerd/lockerd/cluster/internal/successor"
	"github.com/lockerd/lockerd/fsm/schema"
)

// identity says which node this is, and to which cluster it belongs.
type identity struct {
	cfg     *Config
	id      string // identifies the node for Raft; stored in the data directory
	boot    string // a random id of this start of the node
	host    string
	addr    string // address of the peer port, as other nodes reach it
	started time.Time

	computer schema.Computer // set before the role starts

	mu      sync.Mutex        // guards removed, and the fields of stored once the node runs
	stored  *datadir.Identity // nil with Config.Stores
	removed bool              // this server has learned that it was removed from the cluster
}

// open sets the node's address, and reads or creates its id.
func (me *identity) open() error {
	cfg := me.cfg
	if cfg.PeerListener != nil {
		me.addr = raftnet.Advertised(cfg.PeerListener.Addr().String(), cfg.Advertise)
	}
	if cfg.Stores != nil {
		me.id = cfg.Stores.ID
		return nil
	}
	if cfg.Agent {
		// An agent gets a new id at each start. If its data directory is writable, the agent stores
		// only the machine and the boots in which it has run.
		me.stored = datadir.ForAgent(cfg.DataDir, cfg.Logger)
		me.id = me.stored.ID
		return nil
	}
	stored, err := datadir.Open(cfg.DataDir)
	if err != nil {
		return err
	}
	if stored.Removed {
		return removedFrom(cfg.DataDir)
	}
	if err := successor.Create(stored, me.addr, cfg.Logger); err != nil {
		return err
	}
	me.stored, me.id = stored, stored.ID
	return nil
}

func (me *identity) clusterID() string {
	if me.stored == nil {
		return ""
	}
	me.mu.Lock()
	defer me.mu.Unlock()
	return me.stored.Cluster
}

// needsCluster reports whether the node has yet to learn the id of its cluster.
func (me *identity) needsCluster() bool { return me.stored != nil && me.clusterID() == "" }

// adopt stores the id of the cluster that this node has joined. With the same data directory, a
// server can never join another cluster. An agent can: after a restart, or through moveTo.
func (me *identity) adopt(cluster string) error {
	if me.stored == nil {
		return nil
	}
	me.mu.Lock()
	defer me.mu.Unlock()
	if me.stored.Cluster == cluster {
		return nil
	}
	if me.stored.Cluster != "" {
		return fmt.Errorf("this node belongs to cluster %s already, not to %s", me.stored.Cluster, cluster)
	}
	me.stored.Cluster = cluster
	if me.cfg.Agent {
		return nil // an agent may join another cluster after a restart
	}
	err := me.stored.Save()
	if err != nil {
		me.stored.Cluster = "" // so that the next call tries to save it again
	}
	return err
}

// moveTo replaces the cluster of an agent.
func (me *identity) moveTo(cluster string) {
	me.mu.Lock()
	defer me.mu.Unlock()
	me.stored.Cluster = cluster
}

// markRemoved writes to disk that this server was removed. Only the first call does so, and returns true.
func (me *identity) markRemoved() (first bool, err error) {
	me.mu.Lock()
	defer me.mu.Unlock()
	if me.removed {
		return false, nil
	}
	me.removed = true
	if me.stored == nil {
		return true, nil
	}
	me.stored.Removed = true
	return true, me.stored.Save()
}

// pastBoots identifies this machine, and returns the earlier boots that the data directory lists.
func (me *identity) pastBoots() ([]string, error) {
	m := datadir.ThisMachine(me.host)
	if me.cfg.machine != nil {
		m = *me.cfg.machine
	}
	me.computer = m.Computer()
	if me.stored == nil || !me.stored.Saved() {
		return me.cfg.pastBoots, nil // nothing is kept from one start to the next
	}
	return me.stored.NoteBoot(m)
}

// hello returns the first message on a link. The node watches the processes of the given place.
func (me *identity) hello(watched liveness.Place) peerwire.Hello {
	return peerwire.Hello{
		Protocol: peerwire.Version, Cluster: me.clusterID(), ID: me.id, Name: me.cfg.Name,
		Host: me.host, Agent: me.cfg.Agent, Version: me.cfg.Version, Format: me.cfg.latestFormat(), Place: watched,
		Ports: me.anchorPorts(), Computer: me.computer, Marks: me.cfg.Agent,
	}
}
