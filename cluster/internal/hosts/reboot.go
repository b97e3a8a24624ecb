package hosts

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/liveness"
	"github.com/lockerd/lockerd/fsm"
)

// rebootAfter gives the node of a boot time to restart, or to find a new leader, before another boot
// counts as its successor.
const rebootAfter = 3 * time.Second

// boots indexes the nodes of one round.
type boots struct {
	running  map[string]bool           // the boot ids of connected nodes
	known    map[string]*host          // by boot id, if its computer is known
	bySystem map[string][]*Node        // connected nodes
	byPast   func() map[string][]*Node // connected nodes, by the boots that their data directories list
}

func (w *Watch) boots() *boots {
	b := &boots{running: make(map[string]bool), known: make(map[string]*host), bySystem: make(map[string][]*Node)}
	var connected []*Node
	for i := range w.nodes {
		if n := &w.nodes[i]; !n.Left {
			connected = append(connected, n)
			b.running[n.origin().BootID()] = true
			b.bySystem[n.Computer.System] = append(b.bySystem[n.Computer.System], n)
		}
	}
	for _, h := range w.hosts {
		if h.Record.Computer.System != "" {
			b.known[h.Record.BootID()] = h
		}
	}
	b.byPast = sync.OnceValue(func() map[string][]*Node {
		byPast := make(map[string][]*Node)
		for _, n := range connected {
			for _, id := range n.Place.Past {
				byPast[id] = append(byPast[id], n)
			}
		}
		return byPast
	})
	return b
}

// resembles reports whether n looks like another boot of the computer in r. The caller has compared
// the systems. A clone shares its original's data, but needs a card and an address of its own to run
// beside it. So two of these three must agree.
func (n *Node) resembles(r *fsm.Host) bool {
	was, is := r.Computer, n.Computer
	data, address := slices.Contains(n.Place.Past, r.BootID()), is.IP == was.IP
	switch {
	case n.origin().BootID() == r.BootID():
		return false
	case was.Cards == "" || is.Cards == "":
		return data && address
	}
	return is.Cards == was.Cards && (data || address)
}

// markClones finds the boots that have spoken after a boot that resembles them had connected.
func (b *boots) markClones() {
	for _, h := range b.known {
		r := &h.Record
		r.Cloned = r.Cloned || slices.ContainsFunc(b.bySystem[r.Computer.System], func(n *Node) bool {
			return n.resembles(r) && h.node.After(n.Since)
		})
	}
}

// successors returns the connected nodes that run in a later boot of the computer of h.
func (b *boots) successors(h *host) []*Node {
	id := h.Record.BootID()
	switch known := b.known[id]; {
	case id == "" || b.running[id]:
		return nil
	case known == nil: // only the data directories know this boot
		return b.byPast()[id]
	case known.Record.Cloned:
		return nil
	default:
		nodes := slices.Clone(b.bySystem[known.Record.Computer.System])
		return slices.DeleteFunc(nodes, func(n *Node) bool { return !n.resembles(&known.Record) })
	}
}

// hasClone reports whether only the record of h keeps a node from counting as its successor.
func (b *boots) hasClone(h *host) bool {
	return len(b.byPast()[h.Record.BootID()]) > 0 && len(b.successors(h)) == 0
}

// endReboots reports the processes of earlier boots as dead. For the leader's own data directory it
// does so at once, because the first request to a single server may be a try.
func (w *Watch) endReboots(ctx context.Context, absent []*host, boots *boots) error {
	for _, h := range absent {
		next := boots.successors(h)
		own := slices.ContainsFunc(next, func(n *Node) bool { return n.Leads && slices.Contains(n.Place.Past, h.Record.BootID()) })
		if len(next) == 0 || !own && (time.Since(h.since) < rebootAfter || time.Since(h.client) < SilentAfter) {
			continue
		}
		for _, gone := range w.deaths(h.Origins()) {
			if err := w.do(ctx, gone); err != nil {
				return err
			}
		}
	}
	return nil
}

// deaths returns reports for all autounlock claims of some origins. The waiters come first, so that
// they get none of the locks.
func (w *Watch) deaths(origins []fsm.Origin) (reports []fsm.Command) {
	var holds []*fsm.Hold
	var waits []*fsm.Wait
	w.View(func(m *fsm.Machine) { holds, waits = m.From(origins) })
	for _, v := range waits {
		if q := v.Request; q.Autounlock && q.Process.PID != 0 {
			reports = append(reports, fsm.ProcessGone{Process: q.Process, Tickets: []fsm.Ticket{v.Ticket}})
		}
	}
	fences := make(map[fsm.Process][]fsm.Fence)
	for _, h := range holds {
		if h.Details().Outside != "" { // its containers have ended with the boot
			reports = append(reports, h.OutsideEnded())
		}
		if h.Autounlock && h.Process.PID != 0 {
			fences[h.Process] = append(fences[h.Process], h.Fence)
		}
	}
	for p, list := range fences {
		for part := range slices.Chunk(list, liveness.MaxReport) {
			reports = append(reports, fsm.ProcessGone{Process: p, Fences: part})
		}
	}
	return reports
}
