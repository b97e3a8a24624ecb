package gossip

// Announce tells the others that something about this node has changed. It waits for the
// broadcast. But if another call still waits for its turn, Announce returns at once, because that
// call will send this change too.
//
// Calls must take turns. Memberlist.UpdateNode first reads the node's data and then numbers it,
// without a lock. So of two calls at once, the one with the older data could get the higher number.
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
