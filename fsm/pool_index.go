package fsm

import (
	"cmp"
	"fmt"
	"math"
	"math/bits"
	"slices"

	"github.com/lockerd/lockerd/fsm/internal/wire"
	"github.com/lockerd/lockerd/fsm/schema"
)

// pool sums up the seats of a lock that are in slots mode, so that a grant need not visit the holders.
type pool struct {
	seats  int    // of holders and waiters
	joint  int    // the seats of waiters that need several locks
	agreed uint32 // below FormatPools: the count, which all seats share
	widest uint32 // no waiter takes more slots; it never falls, so it may differ between replicas

	// These fields describe the holders, without guests.
	used  uint32
	taken slotSet
	loads [schema.Contacts]load // by Contact

	// These fields serve only pools with a cap.
	byUser  map[string]uint32 // the result of View.SlotsByUser; nil until it is needed
	changed bool              // applyCaps must look at the waiters
}

// load sums up some holders of a pool.
type load struct {
	used   uint32
	counts bag[uint32]
}

func (a load) equal(b load) bool { return a.used == b.used && a.counts.equal(b.counts) }

// smallest returns the smallest count that a holder has given, or 0.
func (p *pool) smallest() uint32 {
	_, smallest := p.without(schema.Contacts)
	return smallest
}

// countSlots adds a seat to the lock's pool if n is 1, and removes it if n is -1.
func (l *lock) countSlots(s *seat, n int) {
	share := s.share()
	count := share.Count
	if share.Mode != schema.Slots {
		return
	}
	if l.pool == nil {
		l.ownExtra().pool = &pool{agreed: count}
	}
	p, h := l.pool, s.claim.hold
	p.changed = true
	if p.seats += n; p.seats == 0 {
		l.pool = nil
	}
	if h == nil {
		p.widest = max(p.widest, share.Take)
	}
	if h == nil && requestNames(&s.claim.wait.Request) > 1 {
		p.joint += n
	}
	if h == nil || h.Under() != 0 {
		return
	}
	p.used = uint32(int(p.used) + n*int(share.Take))
	for _, number := range h.SlotsOf(slices.Index(h.Locks, l.name)) {
		p.taken.put(number, n > 0)
	}
	p.countLoad(s, n)
	l.countForCap(s, n)
}

// countLoad adds a holder to pool.loads if n is 1, and removes it if n is -1. p may be nil if the holder has no slots.
func (p *pool) countLoad(s *seat, n int) {
	if h, share := s.claim.hold, s.share(); share.Mode == schema.Slots && h.Under() == 0 {
		p.changed = true
		v := &p.loads[h.Contact]
		v.used = uint32(int(v.used) + n*int(share.Take))
		v.counts.count(share.Count, n)
	}
}

// without returns pool.used and pool.smallest for the holders whose Contact is below from.
func (p *pool) without(from schema.Contact) (used, smallest uint32) {
	for i := range from {
		if v := &p.loads[i]; v.used > 0 {
			used, smallest = used+v.used, smaller(smallest, v.counts.smallest())
		}
	}
	return used, smallest
}

// slotSet is a bitmap of slot numbers. Its last word is never 0.
type slotSet struct {
	words []uint64
	full  int // all words before this index are full
}

func (s *slotSet) put(number uint32, taken bool) {
	i, bit := int(number/64), uint64(1)<<(number%64)
	if i >= len(s.words) {
		s.words = append(s.words, make([]uint64, i+1-len(s.words))...)
	}
	if taken {
		s.words[i] |= bit
		return
	}
	s.words[i] &^= bit
	s.full = min(s.full, i)
	for n := len(s.words); n > 0 && s.words[n-1] == 0; n-- {
		s.words = s.words[:n-1]
	}
}

func (s *slotSet) putAll(numbers []uint32, taken bool) {
	for _, number := range numbers {
		s.put(number, taken)
	}
}

func (s *slotSet) has(number uint32) bool {
	return int(number/64) < len(s.words) && s.words[number/64]&(1<<(number%64)) != 0
}

// countMissing returns how many of the numbers are not in the set.
func (s *slotSet) countMissing(numbers []uint32) (n uint32) {
	for _, number := range numbers {
		if !s.has(number) {
			n++
		}
	}
	return n
}

// appendFree appends the lowest n numbers that are neither in the set nor avoided.
func (s *slotSet) appendFree(dst []uint32, n int, avoided schema.SlotList) []uint32 {
	for s.full < len(s.words) && s.words[s.full] == math.MaxUint64 {
		s.full++
	}
	for i := s.full; n > 0; i++ {
		free := uint64(math.MaxUint64)
		if i < len(s.words) {
			free = ^s.words[i]
		}
		for ; len(avoided) > 0 && int(avoided[0]/64) <= i; avoided = avoided[1:] {
			if int(avoided[0]/64) == i {
				free &^= 1 << (avoided[0] % 64)
			}
		}
		for ; free != 0 && n > 0; free, n = free&(free-1), n-1 {
			dst = append(dst, uint32(i*64+bits.TrailingZeros64(free)))
		}
	}
	return dst
}

// checkPool builds the lock's pool anew, and compares the two.
func (l *lock) checkPool(format uint64) error {
	fresh := lock{name: l.name, lockExtra: &lockExtra{own: true}}
	for _, r := range l.rows() {
		for s := r.head; s != nil; s = s.next {
			fresh.countSlots(s, 1)
			if mode, count := s.claim.mode(); mode == schema.Slots && format < schema.FormatPools && count != fresh.pool.agreed {
				return fmt.Errorf("I1: %s has both %d and %d slots", wire.Brief(l.name), fresh.pool.agreed, count)
			}
		}
	}
	got, want := cmp.Or(l.pool, &pool{}), cmp.Or(fresh.pool, &pool{})
	numbers := 0
	for _, w := range want.taken.words {
		numbers += bits.OnesCount64(w)
	}
	switch {
	case format < schema.FormatPools && want.used > want.agreed:
		return fmt.Errorf("I1: %s has %d holders for %d slots", wire.Brief(l.name), want.used, want.agreed)
	case format >= schema.FormatPools && numbers != int(want.used):
		return fmt.Errorf("I1: the %d held slots of %s have %d different numbers", want.used, wire.Brief(l.name), numbers)
	case got.seats != want.seats || got.joint != want.joint || got.used != want.used || got.widest < want.widest ||
		!slices.EqualFunc(got.loads[:], want.loads[:], load.equal) || !slices.Equal(got.taken.words, want.taken.words):
		return fmt.Errorf("I8: the slots of %s are miscounted", wire.Brief(l.name))
	}
	return nil
}
