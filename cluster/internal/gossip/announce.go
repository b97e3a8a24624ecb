package gossip

import (
	"fmt"
	"strings"

	"github.com/hashicorp/memberlist"

	"github.com/lockerd/lockerd/internal/conn/keys"
)

// Announce tells the other members that this node's [Member] data has changed, and waits for the
// broadcast. But if another call is already queued, Announce returns at once, because that call
// will send this change too.
//
// The broadcasts must not overlap. Memberlist.UpdateNode reads the node's data and then gives it a
// version number, with no lock around the two steps. If two calls overlapped, the older data could
// get the higher number.
func (g *Gossip) Announce() {
	if g.announceDue.Swap(true) {
		return
	}
	g.announcing <- struct{}{}
	defer func() { <-g.announcing }()
	g.announceDue.Store(false)
	if err := g.list.Load().UpdateNode(leaveTimeout); err != nil {
		g.log.Debug("cannot tell the other nodes about a change of this node", "error", err)
	}
}

// checkSelf returns an error if the node's name and address leave too little room for the
// other required fields of Member. memberlist panics if a node's data is longer than it can
// carry.
func (g *Gossip) checkSelf() error {
	m := g.Self()
	m.Cluster = strings.Repeat("0", idLength)
	if m.Keys != "" {
		m.Keys = strings.Repeat("0", keys.MaxKeys*(keys.IDLength+1)) // the key file may grow
	}
	m.Host, m.Client, m.Version, m.Policy, m.CertDue = "", "", "", "", 0
	if over := len(encoded(m)) - memberlist.MetaMaxSize; over > 0 {
		return fmt.Errorf("the node's name and its advertised address are together %d bytes too long for gossip (give a shorter --name or --advertise)", over)
	}
	return nil
}

// NodeMeta implements memberlist.Delegate.
func (g *Gossip) NodeMeta(limit int) []byte {
	m := g.Self()
	b := encoded(m)
	if len(b) > limit {
		m.Host, m.Client, m.Version, m.Policy, m.CertDue = "", "", "", "", 0
		b = encoded(m)
	}
	return b
}
