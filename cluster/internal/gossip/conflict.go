package gossip

import (
	"encoding/json"
	"net/netip"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/lockerd/lockerd/internal/rules/ctxtime"
)

// memberlist refuses a second address for a member that it counts as alive. Usually the member has
// moved, or the news is old. Rarely, two nodes run with copies of one data directory. To tell these
// cases apart, a node asks at both addresses. A process confirms only the address that it advertises,
// even if its host has both.

const (
	maxConflicts = 32 // how many members are checked at the same time

	// A node sends its question up to askTries times, and waits askWait for each answer.
	askTries = 3
	askWait  = 300 * time.Millisecond

	// duplicateEvery is the least time between two log lines about one duplicate id.
	duplicateEvery = time.Minute

	// addressMsg is the first byte of a message with an addressQuery. Reports of deaths begin with '{'.
	addressMsg = '@'
)

// addressQuery asks whether the member ID advertises Addr. If it does, it returns the message without
// ReplyTo.
type addressQuery struct {
	ID      string `json:"i"`
	Addr    string `json:"a"`
	ReplyTo string `json:"r,omitempty"`
}

// conflict is a member with two addresses.
type conflict struct {
	known, other memberlist.Node
	confirmed    chan string   // receives the addresses in the member's answers
	left         chan struct{} // made when the member is being moved, and signalled by NotifyLeave; guarded by Gossip.mu
}

// NotifyConflict implements memberlist.ConflictDelegate. It may drop a conflict, because memberlist
// reports it again at a later exchange of members.
func (g *Gossip) NotifyConflict(existing, other *memberlist.Node) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.conflicts[other.Name] == nil && len(g.conflicts) < maxConflicts {
		c := &conflict{known: *existing, other: *other, confirmed: make(chan string, 2*askTries)}
		g.conflicts[other.Name] = c
		g.newConflicts <- c // it has room for maxConflicts
	}
}

// keepResolving resolves conflicts until the node stops.
func (g *Gossip) keepResolving() {
	var jobs sync.WaitGroup
	defer jobs.Wait()
	for {
		select {
		case <-g.Context.Done():
			return
		case c := <-g.newConflicts:
			jobs.Go(func() { g.resolve(c) })
		}
	}
}

func (g *Gossip) resolve(c *conflict) {
	id, known, other := c.known.Name, c.known.Address(), c.other.Address()
	switch {
	case !g.confirms(c, other): // old news
	case !g.confirms(c, known):
		g.moveMember(c)
	case g.confirms(c, other): // asked again, in case the member has moved between the two answers
		g.log.Error("two running nodes have the same id, because a data directory was copied: stop the copy, and start it with an empty --data-dir",
			"id", id, "addr", known, "other", other)
		_ = ctxtime.Sleep(g.Context, duplicateEvery)
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	delete(g.conflicts, id)
}

// confirms reports whether the member answers at addr, and advertises that address.
func (g *Gossip) confirms(c *conflict, addr string) bool {
	own := g.ownAddress()
	if c.known.Name == g.ID && addr == own {
		return true
	}
	for range askTries {
		g.sendQuery(addr, addressQuery{ID: c.known.Name, Addr: addr, ReplyTo: own})
		for timeout := time.After(askWait); timeout != nil; {
			select {
			case got := <-c.confirmed:
				if got == addr {
					return true
				}
			case <-timeout:
				timeout = nil
			case <-g.Context.Done():
				return false
			}
		}
	}
	return false
}

// sendQuery sends a datagram. It never looks up a name, because the address comes from the network.
func (g *Gossip) sendQuery(to string, q addressQuery) {
	if _, err := netip.ParseAddrPort(to); err == nil && g.list.Load() != nil {
		_ = g.list.Load().SendToAddress(memberlist.Address{Addr: to}, append([]byte{addressMsg}, encoded(q)...)) // an error counts as a lost packet
	}
}

// heardQuery handles an addressQuery, or its answer.
func (g *Gossip) heardQuery(b []byte) {
	var q addressQuery
	switch {
	case json.Unmarshal(b, &q) != nil:
	case q.ReplyTo == "":
		g.mu.Lock()
		defer g.mu.Unlock()
		if c := g.conflicts[q.ID]; c != nil {
			select {
			case c.confirmed <- q.Addr:
			default:
			}
		}
	case q.ID == g.ID && q.Addr == g.ownAddress():
		g.sendQuery(q.ReplyTo, addressQuery{ID: q.ID, Addr: q.Addr})
	}
}

// moveMember makes memberlist accept the other address. For that, the member must first leave. The
// news of its return replaces the news of its leaving in memberlist's queue of broadcasts.
func (g *Gossip) moveMember(c *conflict) {
	id, inc, left := c.known.Name, highIncarnation(), make(chan struct{}, 1)
	if id == g.ID || g.Context.Err() != nil {
		return
	}
	g.mu.Lock()
	c.left = left
	g.mu.Unlock()
	g.ingest(deadMsg, news{Incarnation: inc, Node: id, From: id})
	select { // memberlist would handle a queued aliveMsg first
	case <-left:
	case <-time.After(askWait):
	}
	k := c.known
	g.ingest(aliveMsg, news{
		Incarnation: inc + 1, Node: id, Addr: c.other.Addr, Port: c.other.Port, Meta: c.other.Meta,
		Vsn: []byte{k.PMin, k.PMax, k.PCur, k.DMin, k.DMax, k.DCur},
	})
}
