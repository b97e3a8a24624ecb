package fsm

import (
	"cmp"
	"fmt"
	"math"
	"math/bits"
	"slices"
)

// pool sums up the seats of a lock that are in slots mode, so that a grant need not visit the holders.
type pool struct {
	seats  int    // of holders and waiters
	joint  int    // the seats of waiters that need several locks
	agreed uint32 // below FormatPools: the count, which all seats share

	// These fields describe the holders, without guests.
	used   uint32
	taken  slotSet
	counts []countTally // by count, lowest first
}

// countTally says how many holders have given one count.
type countTally struct {
	count   uint32
	holders int
}

// smallest returns the smallest count that a holder has given, or 0.
func (p *pool) smallest() uint32 {
	if len(p.counts) == 0 {
		return 0
	}
	return p.counts[0].count
}

// countSlots adds a seat to the lock's pool if n is 1, and removes it if n is -1.
func (l *lock) countSlots(s *seat, n int) {
	share := s.share()
	count := share.Count
	if share.Mode != Slots {
		return
	}
	if l.pool == nil {
		l.ownCrowd().pool = &pool{agreed: count}
	}
	p, h := l.pool, s.claim.hold
	if p.seats += n; p.seats == 0 {
		l.pool = nil
	}
	if h == nil && s.claim.wait.Request.names() > 1 {
		p.joint += n
	}
	if h == nil || h.Under() != 0 {
		return
	}
	p.used = uint32(int(p.used) + n*int(share.Take))
	for _, number := range h.SlotsOf(slices.Index(h.Locks, l.name)) {
		p.taken.put(number, n > 0)
	}
	if count == 0 {
		return
	}
	i, found := slices.BinarySearchFunc(p.counts, count, func(t countTally, count uint32) int { return cmp.Compare(t.count, count) })
	if !found {
		p.counts = slices.Insert(p.counts, i, countTally{count: count})
	}
	if p.counts[i].holders += n; p.counts[i].holders == 0 {
		p.counts = slices.Delete(p.counts, i, i+1)
	}
}

// slotsWithout returns pool.used and pool.smallest for the holders whose Contact is below from.
func (l *lock) slotsWithout(from Contact) (used, smallest uint32) {
	for s := l.holders.head; s != nil; s = s.next {
		if h := s.claim.hold; h.Contact < from && h.Under() == 0 {
			share := s.share()
			used, smallest = used+share.Take, smaller(smallest, share.Count)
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

// appendFree appends the lowest n numbers that are not in the set.
func (s *slotSet) appendFree(dst []uint32, n int) []uint32 {
	for s.full < len(s.words) && s.words[s.full] == math.MaxUint64 {
		s.full++
	}
	for i := s.full; n > 0; i++ {
		free := uint64(math.MaxUint64)
		if i < len(s.words) {
			free = ^s.words[i]
		}
		for ; free != 0 && n > 0; free, n = free&(free-1), n-1 {
			dst = append(dst, uint32(i*64+bits.TrailingZeros64(free)))
		}
	}
	return dst
}

// checkPool builds the lock's pool anew, and compares the two.
func (l *lock) checkPool(format uint64) error {
	fresh := lock{name: l.name, crowd: &crowd{own: true}}
	for _, r := range l.rows() {
		for s := r.head; s != nil; s = s.next {
			fresh.countSlots(s, 1)
			if mode, count := s.claim.mode(); mode == Slots && format < FormatPools && count != fresh.pool.agreed {
				return fmt.Errorf("I1: %s has both %d and %d slots", brief(l.name), fresh.pool.agreed, count)
			}
		}
	}
	got, want := cmp.Or(l.pool, &pool{}), cmp.Or(fresh.pool, &pool{})
	numbers := 0
	for _, w := range want.taken.words {
		numbers += bits.OnesCount64(w)
	}
	switch {
	case format < FormatPools && want.used > want.agreed:
		return fmt.Errorf("I1: %s has %d holders for %d slots", brief(l.name), want.used, want.agreed)
	case format >= FormatPools && numbers != int(want.used):
		return fmt.Errorf("I1: the %d held slots of %s have %d different numbers", want.used, brief(l.name), numbers)
	case got.seats != want.seats || got.joint != want.joint || got.used != want.used || !slices.Equal(got.counts, want.counts) || !slices.Equal(got.taken.words, want.taken.words):
		return fmt.Errorf("I8: the slots of %s are miscounted", brief(l.name))
	}
	return nil
}
