package fsm

import (
	"cmp"
	"errors"
	"iter"
	"maps"
	"slices"

	"github.com/lockerd/lockerd/internal/rules/ident"
)

// Origin says where a request comes from: the fields Host and Boot of its [Process].
type Origin struct{ Host, Boot string }

// ByName ends a Process.Boot in place of the pid namespace, if a node has added the boot for a client
// that sends only its host's name. It needs [FormatHosts].
const ByName = ident.ByName

// Origin returns where the process runs.
func (p Process) Origin() Origin { return Origin{p.Host, p.Boot} }

// BootID returns the kernel's boot id without the pid namespace, or "".
func (o Origin) BootID() string { return ident.ParseBoot(o.Boot).ID() }

// Compare orders origins by host, and then by boot.
func (o Origin) Compare(p Origin) int {
	return cmp.Or(cmp.Compare(o.Host, p.Host), cmp.Compare(o.Boot, p.Boot))
}

// MeansHost reports whether a name that a user has typed means this host. The rules are those of
// [Pauses.Covering].
func MeansHost(typed, host string) bool { return ident.MeansHost(typed, host) }

// Tally counts the claims of an origin. A suspended hold has no origin, because its job is on disk.
type Tally struct {
	Origin
	Holds, Waits int
	Bound        int // the holds that need a watcher, and are not tied
	Attended     int // see [Hold.Attended]
	SelfFreeing  int // see [Hold.EndsBySilence]
	Overdue      int // the holds that are unwanted or beyond: see [Contact]
}

// Attended reports whether the holder stays connected to a node. It has to, if it wants notice or failover.
func (h *Hold) Attended() bool { return h.Notice != 0 || h.Failover != 0 }

// EndsBySilence reports whether the hold's locks come free by themselves if its host dies.
func (h *Hold) EndsBySilence() bool { return h.Lease != 0 || h.Failover != 0 && !h.Pin.Pinned }

// NeedsWatcher reports whether the hold should end with its process, and would stay without a report of that end.
func (h *Hold) NeedsWatcher() bool { return h.Autounlock && !h.EndsBySilence() && h.ReturnBy() == 0 }

func (h *Hold) bound() bool { return h.NeedsWatcher() && !h.Tied() }

// count adds n holds like h, or n waiters if h is nil.
func (u *Tally) count(h *Hold, n int) {
	if h == nil {
		u.Waits += n
		return
	}
	u.Holds += n
	if h.bound() {
		u.Bound += n
	}
	if h.EndsBySilence() {
		u.SelfFreeing += n
	}
	if h.Contact >= ContactUnwanted {
		u.Overdue += n
	}
	if h.Attended() {
		u.Attended += n
	}
}

// originClaims is a list of claims, linked by claim.originNext.
type originClaims struct {
	Tally
	head *claim
}

func (c *claim) origin() (o Origin, ok bool) { return originOf(c.hold, c.wait) }

// originOf returns the origin of a hold, or of w if h is nil.
func originOf(h *Hold, w *Wait) (o Origin, ok bool) {
	if h == nil {
		o = w.Request.Process.Origin()
	} else if h.Suspended == nil && !h.reserved() {
		o = h.Process.Origin()
	}
	return o, o.Host != ""
}

func (c *claim) isPlaceless() bool {
	return c.hold != nil && (c.hold.Suspended != nil || c.hold.reserved())
}

// HoldsWithoutOrigin returns the suspended holds and the reservations, sorted by fence. Their Process
// may name a host, but [Machine.From] leaves them out.
func (m *Machine) HoldsWithoutOrigin() []*Hold {
	holds, _ := m.split(slices.Collect(maps.Values(m.placeless)))
	return holds
}

func (m *Machine) addOrigin(c *claim) {
	o, ok := c.origin()
	if !ok {
		if c.isPlaceless() {
			m.placeless[c.hold.Fence] = c
		}
		return
	}
	list := m.origins[o]
	if c.originNext = list.head; list.head != nil {
		list.head.originPrev = c
	}
	list.Origin, list.head = o, c
	list.count(c.hold, 1)
	m.origins[o] = list
}

func (m *Machine) removeOrigin(c *claim) {
	o, ok := c.origin()
	if !ok {
		if c.isPlaceless() {
			delete(m.placeless, c.hold.Fence)
		}
		return
	}
	list := m.origins[o]
	if c.originPrev == nil {
		list.head = c.originNext
	} else {
		c.originPrev.originNext = c.originNext
	}
	if c.originNext != nil {
		c.originNext.originPrev = c.originPrev
	}
	c.originPrev, c.originNext = nil, nil
	list.count(c.hold, -1)
	if list.head == nil {
		delete(m.origins, o)
	} else {
		m.origins[o] = list
	}
}

// moveToHead moves a claim to the head of its origin's list.
func (m *Machine) moveToHead(c *claim) {
	if c.originPrev == nil {
		return
	}
	c.originPrev.originNext = c.originNext
	if c.originNext != nil {
		c.originNext.originPrev = c.originPrev
	}
	o, _ := c.origin()
	list := m.origins[o]
	c.originPrev, c.originNext, list.head.originPrev = nil, list.head, c
	list.head = c
	m.origins[list.Origin] = list
}

// Origins returns the origins that have claims, sorted.
func (m *Machine) Origins() []Tally {
	all := make([]Tally, 0, len(m.origins))
	for _, list := range m.origins {
		all = append(all, list.Tally)
	}
	slices.SortFunc(all, byOrigin)
	return all
}

// FindOrigins returns the origins that have claims and match, sorted.
func (m *Machine) FindOrigins(match func(Origin) bool) (found []Origin) {
	for o := range m.origins {
		if match(o) {
			found = append(found, o)
		}
	}
	slices.SortFunc(found, Origin.Compare)
	return found
}

func byOrigin(a, b Tally) int { return a.Compare(b.Origin) }

// Origins is like [Machine.Origins], for the claims in t.
func (t Table) Origins() (all []Tally) {
	places := make(map[Origin]int)
	count := func(h *Hold, w *Wait) {
		o, ok := originOf(h, w)
		if !ok {
			return
		}
		if _, known := places[o]; !known {
			places[o] = len(all)
			all = append(all, Tally{Origin: o})
		}
		all[places[o]].count(h, 1)
	}
	for _, h := range t.Holds {
		count(h, nil)
	}
	for _, w := range t.Waits {
		count(nil, w)
	}
	slices.SortFunc(all, byOrigin)
	return all
}

// HoldsFrom returns the holds of an origin. Recently changed ones come first, so the order may differ
// between replicas. The caller must finish iterating before the next Apply.
func (m *Machine) HoldsFrom(o Origin) iter.Seq[*Hold] {
	return func(yield func(*Hold) bool) {
		for c := m.origins[o].head; c != nil; c = c.originNext {
			if c.hold == nil {
				continue
			}
			more := yield(m.lend(c))
			if !more {
				return
			}
		}
	}
}

// From returns the holds of some origins, sorted by fence, and their waiters, sorted by ticket.
func (m *Machine) From(origins []Origin) ([]*Hold, []*Wait) { return m.split(m.claimsFrom(origins)) }

func (m *Machine) claimsFrom(origins []Origin) (all []*claim) {
	for _, o := range slices.Compact(slices.SortedFunc(slices.Values(origins), Origin.Compare)) {
		for c := m.origins[o].head; c != nil; c = c.originNext {
			all = append(all, c)
		}
	}
	slices.SortFunc(all, byAge)
	return all
}

func (m *Machine) checkOrigins() error {
	linked, wrong := len(m.placeless), false
	for o, list := range m.origins {
		found := Tally{Origin: o}
		for c, prev := list.head, (*claim)(nil); c != nil && !wrong; c, prev = c.originNext, c {
			own, _ := c.origin()
			wrong = own != o || c.originPrev != prev
			found.count(c.hold, 1)
			linked++
		}
		wrong = wrong || list.head == nil || found != list.Tally
	}
	for _, claims := range [...][]*claim{m.holds.claims, m.waits.claims} {
		for _, c := range claims {
			if _, ok := c.origin(); ok {
				linked--
			} else if c.isPlaceless() {
				linked--
				wrong = wrong || m.placeless[c.hold.Fence] != c
			}
		}
	}
	if wrong || linked != 0 {
		return errors.New("I8: the index of origins differs from the claims")
	}
	return nil
}
