package gossip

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
	g.announcing.Lock()
	defer g.announcing.Unlock()
	g.announceDue.Store(false)
	if err := g.list.Load().UpdateNode(leaveTimeout); err != nil {
		g.log.Debug("cannot tell the other nodes about a change of this node", "error", err)
	}
}
