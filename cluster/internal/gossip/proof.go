package gossip

import (
	"maps"
	"slices"
	"sync"
	"time"
)

const (
	// To prove a server is to check that it answers at the peer address that it announces. proveEvery
	// is the longest pause between two attempts. The first pause is a tenth as long.
	proveEvery = time.Second

	// maxProofs is how many servers are asked at the same time.
	maxProofs = 32
)

// needsProof reports whether a member announces a peer address other than the last one that this
// node has verified for it. A change to an empty address needs proof too. Otherwise forged gossip could
// erase a known server's address, by announcing that server as an agent. The caller holds g.mu.
func (g *Gossip) needsProof(m Member) bool {
	return g.Prove != nil && m.ID != g.ID && m.Addr != g.lastAddr[m.ID]
}

// keepProving calls Config.Prove for the servers in g.unproved, and admits each server that passes.
// A server that announces a new address keeps its old one until it has passed.
func (g *Gossip) keepProving() {
	wait := proveEvery / 10
	for {
		g.mu.Lock()
		list := slices.Collect(maps.Values(g.unproved))
		g.mu.Unlock()
		var asked sync.WaitGroup
		for _, m := range list[:min(len(list), maxProofs)] { // map iteration is random, so every server gets its turn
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
		case <-g.proofNeeded:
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
