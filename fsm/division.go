package fsm

import (
	"cmp"
	"fmt"
	"math/bits"
	"slices"

	"github.com/lockerd/lockerd/fsm/internal/wire"
	"github.com/lockerd/lockerd/fsm/schema"
)

// division is to the parts of a hold what a pool is to the holders of a lock: it sums up the parts of one
// lock of one hold, and their waiters, so that a grant need not visit them. It exists while it has either.
type division struct {
	key divisionKey

	parts int
	whole int     // the parts without numbers; such a part is the only one
	used  int     // slots
	taken slotSet // by position among the slots of the divided hold

	silent  [schema.Contacts]rankTree // the parts by Contact, except the fresh ones
	parents rankTree                  // the forfeit parts that admit guests

	// These fields leave out the waiters that are passed over.
	lines   []*partLine // by parent
	queued  int
	returns bag[schema.Millis] // Wait.Returned
}

type divisionKey struct {
	divided schema.Fence // see View.divided
	lock    string
}

func isPart(h *schema.Hold) bool { return h.Detail != nil && h.Detail.Part }

// parentOf returns the parent of a guest, or nil. A damaged snapshot cannot make it go in circles.
func (m *View) parentOf(h *schema.Hold) *schema.Hold {
	if h.Under() >= h.Fence {
		return nil
	}
	return m.Hold(h.Under())
}

// divided returns the hold whose slots the parts under a parent share. A guest that is no part has no
// slots of its own, so its parts divide the hold above it.
func (m *View) divided(parent schema.Fence) *schema.Hold {
	h := m.Hold(parent)
	for h != nil && h.Under() != 0 && !isPart(h) {
		h = m.parentOf(h)
	}
	return h
}

func (m *View) divisionKey(parent schema.Fence, name string) divisionKey {
	if h := m.divided(parent); h != nil {
		return divisionKey{h.Fence, name}
	}
	return divisionKey{lock: name}
}

// division returns the division for parts of one lock under a parent. A new one is not in the table yet.
func (m *Machine) division(parent schema.Fence, name string) *division {
	key := m.divisionKey(parent, name)
	if d := m.divisions[key]; d != nil {
		return d
	}
	return &division{key: key}
}

// keepDivision enters a division that has changed in the table, or removes it if it is empty.
func (m *Machine) keepDivision(d *division) {
	if d.parts+d.queued == 0 {
		delete(m.divisions, d.key)
	} else {
		m.divisions[d.key] = d
	}
}

// position returns the place of a slot in a stock: see View.stock.
func position(stock []uint32, number uint32) uint32 {
	if len(stock) == 0 {
		return number
	}
	i, _ := slices.BinarySearch(stock, number)
	return uint32(i)
}

func positions(stock []uint32, numbers schema.SlotList) (list schema.SlotList) {
	for _, number := range numbers {
		list = append(list, position(stock, number))
	}
	return list
}

// countPart adds a part to its divisions if n is 1, and removes it if n is -1.
func (m *Machine) countPart(c *claim, n int) {
	h := c.hold
	for i, name := range h.Locks {
		d, numbers, stock := m.division(h.Under(), name), h.SlotsOf(i), m.divided(h.Under()).SlotsIn(name)
		d.parts, d.used = d.parts+n, d.used+n*len(numbers)
		if len(numbers) == 0 {
			d.whole += n
		}
		for _, number := range numbers {
			d.taken.put(position(stock, number), n > 0)
		}
		m.keepDivision(d)
		if n < 0 {
			m.markDivisionDirty(d)
		}
	}
	if n < 0 && m.format < formatParts { // see hasDistantRival
		m.markAllPartsDirty()
	}
}

// countPartContact is countPart for the indexes by Contact. The part must be in its divisions.
func (m *Machine) countPartContact(c *claim, n int) {
	h := c.hold
	if h.Contact == schema.ContactFresh {
		return
	}
	for i, name := range h.Locks {
		d, s := m.division(h.Under(), name), &c.seats()[i]
		d.silent[h.Contact].count(h.Rank(), s, n)
		if h.Contact != schema.ContactForfeit {
			continue
		}
		m.markDivisionDirty(d)
		if h.Detail.Guests {
			d.parents.count(h.Rank(), s, n)
		}
	}
}

// fits reports whether a request can have take slots of a stock of this size, or all of it if take is 0.
// Parts whose Contact is from or higher count as ended. The stock must have take slots beside the avoided ones.
func (d *division) fits(take, size int, stock []uint32, avoided schema.SlotList, from schema.Contact) bool {
	others := d.parts
	for i := from; i < schema.Contacts; i++ {
		others -= d.silent[i].n
	}
	if others == 0 || take == 0 || d.whole > 0 {
		return others == 0 && take <= size
	}
	free, _ := slices.BinarySearch(d.taken.appendFree(nil, take, positions(stock, avoided)), uint32(size))
	for i := from; i < schema.Contacts; i++ {
		for s := d.silent[i].first(); s != nil && free < take; s = d.silent[i].after(s.claim.hold.Rank()) {
			for _, number := range s.claim.hold.SlotsIn(d.key.lock) {
				if int(position(stock, number)) < size && !avoided.Has(number) { // the count may have fallen
					free++
				}
			}
		}
	}
	return free >= take
}

// checkDivisions builds the indexes of parts anew, and compares them.
func (m checker) checkDivisions() error {
	fresh := &Machine{View: View{format: formatParts, holds: m.holds, divisions: map[divisionKey]*division{}, parts: map[partQueue]*partLine{}}}
	var all []divisionKey
	note := func(parent schema.Fence, locks []string) {
		for _, name := range locks {
			all = append(all, fresh.divisionKey(parent, name))
		}
	}
	for _, c := range m.holds.claims {
		if isPart(c.hold) {
			fresh.countPart(c, 1)
			fresh.countPartContact(c, 1)
			note(c.hold.Under(), c.locks())
		}
	}
	for _, c := range m.waits.claims {
		if parent := c.wait.Request.Parent(); parent != 0 {
			fresh.countPartWaiter(c, 1)
			note(parent, c.locks())
		}
	}
	if len(fresh.divisions) != len(m.divisions) || len(fresh.parts) != len(m.parts) {
		return fmt.Errorf("I8: the indexes of parts have %d and %d entries, not %d and %d", len(m.divisions), len(m.parts), len(fresh.divisions), len(fresh.parts))
	}
	seen := make(map[divisionKey]bool)
	for _, key := range all {
		if seen[key] {
			continue
		}
		seen[key] = true
		want := cmp.Or(fresh.divisions[key], &division{key: key}) // a waiter that is passed over makes no division
		numbers := 0
		for _, w := range want.taken.words {
			numbers += bits.OnesCount64(w)
		}
		switch {
		case numbers != want.used || want.whole > 0 && want.parts > 1:
			return fmt.Errorf("I30: parts of fence %d overlap in %s", want.key.divided, wire.Brief(want.key.lock))
		case !cmp.Or(m.divisions[want.key], &division{}).equal(want):
			return fmt.Errorf("I8: the parts of fence %d are miscounted in %s", want.key.divided, wire.Brief(want.key.lock))
		}
	}
	return nil
}

func (d *division) equal(e *division) bool {
	sameSize := func(a, b rankTree) bool { return a.n == b.n }
	sameLine := func(a, b *partLine) bool { return a.parent == b.parent && a.n == b.n }
	return d.parts == e.parts && d.whole == e.whole && d.used == e.used && slices.Equal(d.taken.words, e.taken.words) &&
		slices.EqualFunc(d.silent[:], e.silent[:], sameSize) && sameSize(d.parents, e.parents) &&
		slices.EqualFunc(d.lines, e.lines, sameLine) && d.queued == e.queued && d.returns.equal(e.returns)
}
