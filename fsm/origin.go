package fsm

import (
	"errors"
	"iter"
	"maps"
	"slices"

	"github.com/lockerd/lockerd/fsm/schema"
)

// originClaims is a list of claims, linked by claim.originNext.
type originClaims struct {
	schema.Tally
	head *claim
}

func (c *claim) origin() (o schema.Origin, ok bool) { return schema.OriginOf(c.hold, c.wait) }

func (c *claim) isPlaceless() bool {
	return c.hold != nil && (c.hold.Suspended != nil || c.hold.IsReserved())
}

// HoldsWithoutOrigin returns the suspended holds and the reservations, sorted by fence. Their Process
// may name a host, but [View.From] leaves them out.
func (m *View) HoldsWithoutOrigin() []*schema.Hold {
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
	list.Count(c.hold, 1)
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
	list.Count(c.hold, -1)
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
func (m *View) Origins() []schema.Tally {
	all := make([]schema.Tally, 0, len(m.origins))
	for _, list := range m.origins {
		all = append(all, list.Tally)
	}
	slices.SortFunc(all, schema.ByOrigin)
	return all
}

// FindOrigins returns the origins that have claims and match, sorted.
func (m *View) FindOrigins(match func(schema.Origin) bool) (found []schema.Origin) {
	for o := range m.origins {
		if match(o) {
			found = append(found, o)
		}
	}
	slices.SortFunc(found, schema.Origin.Compare)
	return found
}

// HoldsFrom returns the holds of an origin. Recently changed ones come first, so the order may differ
// between replicas. The caller must finish iterating before the next Apply.
func (m *View) HoldsFrom(o schema.Origin) iter.Seq[*schema.Hold] {
	return func(yield func(*schema.Hold) bool) {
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

// From returns the holds of some origins, sorted by fence, and their waiters, sorted by queue number.
func (m *View) From(origins []schema.Origin) ([]*schema.Hold, []*schema.Wait) {
	return m.split(m.claimsFrom(origins))
}

func (m *View) claimsFrom(origins []schema.Origin) (all []*claim) {
	for _, o := range slices.Compact(slices.SortedFunc(slices.Values(origins), schema.Origin.Compare)) {
		for c := m.origins[o].head; c != nil; c = c.originNext {
			all = append(all, c)
		}
	}
	slices.SortFunc(all, byAge)
	return all
}

func (m checker) checkOrigins() error {
	linked, wrong := len(m.placeless), false
	for o, list := range m.origins {
		found := schema.Tally{Origin: o}
		for c, prev := list.head, (*claim)(nil); c != nil && !wrong; c, prev = c.originNext, c {
			own, _ := c.origin()
			wrong = own != o || c.originPrev != prev
			found.Count(c.hold, 1)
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
