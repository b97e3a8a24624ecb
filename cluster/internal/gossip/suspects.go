package gossip

import (
	"net"
	"net/netip"
	"slices"
	"sync"
)

// memberlist probes one member at a time, and slows down to one in 8 s while its probes fail. If
// agents die faster than the live nodes probe them, the dead ones pile up, and receive most of the
// gossip. So servers probe all agents without a connection at once, with the functions of this file.

// MaxSuspects is the largest number of members for one call of Probe or Suspect. It is well below the
// length of memberlist's queue of received messages.
const MaxSuspects = 256

// pingTries is how many pings a member must miss in Probe.
const pingTries = 2

// Probe pings all members at the same time, and returns the ids of those that do not answer.
func (g *Gossip) Probe(members []Member) (silent []string) {
	silent = make([]string, len(members))
	var pings sync.WaitGroup
	for i, m := range members {
		pings.Go(func() {
			if !g.answersPing(m.ID, m.gossipAddr) {
				silent[i] = m.ID
			}
		})
	}
	pings.Wait()
	return slices.DeleteFunc(silent, func(id string) bool { return id == "" })
}

func (g *Gossip) answersPing(id, addr string) bool {
	to, err := netip.ParseAddrPort(addr)
	for try := 0; err == nil && try < pingTries && g.Context.Err() == nil; try++ {
		if _, err := g.list.Load().Ping(id, net.UDPAddrFromAddrPort(to)); err == nil {
			return true
		}
	}
	return false
}

// Suspect tells memberlist that members have failed a probe of the server with the id from. As after
// memberlist's own probes, a live member refutes that, and any other is soon dropped.
func (g *Gossip) Suspect(from string, ids []string) {
	for _, id := range ids[:min(len(ids), MaxSuspects)] {
		g.ingest(suspectMsg, news{Incarnation: highIncarnation(), Node: id, From: from})
	}
}
