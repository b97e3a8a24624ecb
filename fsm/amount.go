package fsm

import (
	"fmt"
	"slices"

	"github.com/lockerd/lockerd/internal/rules/request"
)

// Amount is the part of one lock that a request takes: Take slots of a pool with Count slots. With a Take
// of 0, the request takes the lock itself, in its Mode. With a Count of 0, the pool needs a stored count.
type Amount = request.Amount

// Share is what a hold has of one lock, or what a request wants of it.
type Share struct {
	Mode        Mode
	Take, Count uint32 // only in slots mode; Count is the one of the request, or 0
}

// ShareOf returns what the request wants of one of its locks.
func (a *Acquire) ShareOf(lock string) Share {
	if a.Mode == Slots {
		return Share{Slots, max(1, a.Wants().Take), a.Slots}
	}
	return namedShare(a.Mode, a.Amounts, a.Locks, lock)
}

// ShareOf returns what the hold has of one of its locks.
func (h *Hold) ShareOf(lock string) Share {
	if h.Mode == Slots {
		return Share{Slots, h.Take(), h.Slots}
	}
	return namedShare(h.Mode, h.amounts(), h.Locks, lock)
}

// amounts is like numbers, for Detail.Amounts.
func (h *Hold) amounts() []Amount {
	if h.Detail == nil {
		return nil
	}
	return h.Detail.Amounts
}

func namedShare(mode Mode, amounts []Amount, locks []string, lock string) Share {
	for i, a := range amounts[:min(len(amounts), len(locks))] {
		if a.Take > 0 && locks[i] == lock {
			return Share{Slots, a.Take, a.Count}
		}
	}
	return Share{Mode: mode}
}

func (c *claim) shareOf(lock string) Share {
	if c.hold != nil {
		return c.hold.ShareOf(lock)
	}
	return c.wait.Request.ShareOf(lock)
}

func (s *seat) share() Share { return s.claim.shareOf(s.lock.name) }

// ShownMode is the Mode for lists and events. It is Slots if the hold has slots of any lock.
func (h *Hold) ShownMode() Mode { return shownMode(h.Mode, h.amounts()) }

// ShownMode is like [Hold.ShownMode].
func (a *Acquire) ShownMode() Mode { return shownMode(a.Mode, a.Amounts) }

func shownMode(mode Mode, amounts []Amount) Mode {
	if len(amounts) > 0 {
		return Slots
	}
	return mode
}

// numbersFor returns Detail.Numbers and Detail.Takes for a new hold of the locks. A pool that is taken
// whole gives all its numbers, unless the hold would then have more than MaxTake.
func (m *Machine) numbersFor(a *Acquire, locks []string) (numbers, takes []uint32) {
	if a.Mode == Slots {
		return m.freeNumbers(locks, max(1, int(a.Wants().Take))), nil
	}
	if m.format < formatAmounts {
		return nil, nil
	}
	spare := uint32(MaxTake)
	for _, amount := range a.Amounts {
		spare -= amount.Take
	}
	for i, name := range locks {
		share := a.ShareOf(name)
		if count := m.pools.Count(name); share.Mode == Exclusive && count <= spare {
			share.Take, spare = count, spare-count
		}
		if share.Take == 0 {
			continue
		}
		if takes == nil {
			takes = make([]uint32, len(locks))
		}
		takes[i] = share.Take
		numbers = append(numbers, m.freeNumbers(locks[i:i+1], int(share.Take))...)
	}
	return numbers, takes
}

// hasAmountsOf reports whether the hold agrees with the amounts of a request that repeats it.
func (h *Hold) hasAmountsOf(a *Acquire) bool {
	return !slices.ContainsFunc(a.Locks, func(name string) bool { return slices.Contains(h.Locks, name) && h.ShareOf(name) != a.ShareOf(name) })
}

// checkNumbers verifies that a hold has as many numbers in each lock as it has slots there.
func (m *Machine) checkNumbers(h *Hold) error {
	d, total := h.Details(), 0
	fitsFormat := (!h.needsPools() || m.format >= FormatPools) && m.format >= formatOfTags(h)
	amountsFitLocks := d.Amounts == nil || len(d.Amounts) == len(h.Locks) && h.Mode != Slots
	ok := fitsFormat && amountsFitLocks
	for i, name := range h.Locks {
		share, n := h.ShareOf(name), len(h.SlotsOf(i))
		total += n
		mayHaveWholePool := share.Mode == Exclusive && d.Takes != nil
		numbersFitShare := n == int(share.Take) || m.format < FormatPools || mayHaveWholePool
		ok = ok && numbersFitShare
	}
	if !ok || total != len(d.Numbers) {
		return fmt.Errorf("I25: the details of fence %d do not fit its mode, or format %d", h.Fence, m.format)
	}
	return nil
}
