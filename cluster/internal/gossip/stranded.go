package gossip

import "slices"

// Stranded returns the live agents of other clusters that have no live server in this gossip, in no order.
func (g *Gossip) Stranded() (list []Member) {
	own := g.Cluster()
	served := map[string]bool{"": true, own: true}
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, m := range g.unproved {
		served[m.Cluster] = true
	}
	for _, m := range g.members {
		if !m.Agent {
			served[m.Cluster] = true
		} else if own != "" && !served[m.Cluster] {
			list = append(list, m)
		}
	}
	return slices.DeleteFunc(list, func(m Member) bool { return served[m.Cluster] })
}
