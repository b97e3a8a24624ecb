package fsm

import (
	"fmt"
	"slices"

	"github.com/lockerd/lockerd/fsm/schema"
)

func (c *claim) shareOf(lock string) schema.Share {
	if c.hold != nil {
		return c.hold.ShareOf(lock)
	}
	return c.wait.Request.ShareOf(lock)
}

func (s *seat) share() schema.Share { return s.claim.shareOf(s.lock.name) }

// numbersFor returns Detail.Numbers and Detail.Takes for a new hold of the locks. A pool that is taken
// whole gives all its numbers, unless the hold would then have more than MaxTake.
func (m *Machine) numbersFor(a *schema.Acquire, locks []string) (numbers, takes []uint32) {
	if a.Mode == schema.Slots {
		return m.freeNumbers(locks, max(1, int(a.Wants().Take))), nil
	}
	if m.format < schema.FormatAmounts {
		return nil, nil
	}
	spare := uint32(schema.MaxTake)
	for _, amount := range a.Amounts {
		spare -= amount.Take
	}
	for i, name := range locks {
		share := a.ShareOf(name)
		if count := m.pools.Count(name); share.Mode == schema.Exclusive && count <= spare {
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
func hasAmountsOf(h *schema.Hold, a *schema.Acquire) bool {
	return !slices.ContainsFunc(a.Locks, func(name string) bool { return slices.Contains(h.Locks, name) && h.ShareOf(name) != a.ShareOf(name) })
}

// checkNumbers verifies that a hold has as many numbers in each lock as it has slots there.
func (m checker) checkNumbers(h *schema.Hold) error {
	d, total := h.Details(), 0
	fitsFormat := (!h.NeedsPools() || m.format >= schema.FormatPools) && m.format >= schema.FormatOfTags(h)
	amountsFitLocks := d.Amounts == nil || len(d.Amounts) == len(h.Locks) && h.Mode != schema.Slots
	ok := fitsFormat && amountsFitLocks
	for i, name := range h.Locks {
		share, n := h.ShareOf(name), len(h.SlotsOf(i))
		total += n
		mayHaveWholePool := share.Mode == schema.Exclusive && d.Takes != nil
		numbersFitShare := n == int(share.Take) || m.format < schema.FormatPools || mayHaveWholePool
		ok = ok && numbersFitShare
	}
	if !ok || total != len(d.Numbers) {
		return fmt.Errorf("I25: the details of fence %d do not fit its mode, or format %d", h.Fence, m.format)
	}
	return nil
}
