package gossip

import (
	"maps"
	"slices"
	"sync"
	"time"
)

const (
	// proveEvery is the longest pause between two attempts to prove a server. The pause begins
	// at a tenth of it.
	proveEvery = time.Second

	// maxProofs is how many servers are asked at the same time.
	maxProofs = 32
)

// needsProof reports whether a member says that it is a server at an address that this node has
// not checked. It also returns true if a known server now gives no address, as an agent does. So
// gossip alone cannot take a server's address away. The caller holds g.mu.
func (g *Gossip) needsProof(m Member) bool {
	return g.Prove != nil && m.ID != g.ID && m.Addr != g.lastAddr[m.ID]
}

// keepProving makes a server a member when Config.Prove has confirmed it. Until then, a server
// that says it has moved keeps its old address.
func (g *Gossip) keepProving() {
	wait := proveEvery / 10
	for {
		g.mu.Lock()
		list := slices.Collect(maps.Values(g.unproved))
		g.mu.Unlock()
		var asked sync.WaitGroup
		for _, m := range list[:min(len(list), maxProofs)] { // the order of a map is random
			asked.Go(func() { g.prove(m) })
		}
		asked.Wait()
		var again <-chan time.Time
		if len(list) > 0 {
			again, wait = time.After(wait), min(2*wait, proveEvery)
		}
		select {
		case <-g.Context.Done():
			return
		case <-again:
		case <-g.claimed:
			wait = proveEvery / 10
		}
	}
}

func (g *Gossip) prove(m Member) {
	err := g.Prove(m.ID, m.Addr)
	g.mu.Lock()
	now, ok := g.unproved[m.ID]
	if !ok || now.Addr != m.Addr {
		g.mu.Unlock()
		return // gossip has said something else meanwhile
	}
	if err != nil {
		first := !now.failed
		now.failed = true
		g.unproved[m.ID] = now
		g.mu.Unlock()
		if first && g.Context.Err() == nil {
			g.log.Warn("a node says that it is a server, and is ignored until its peer port proves that", "name", m.Name, "addr", m.Addr, "error", err)
		}
		return
	}
	g.lastAddr[m.ID] = m.Addr
	g.admit(now)
	g.mu.Unlock()
}
