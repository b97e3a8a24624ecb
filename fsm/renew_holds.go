package fsm

import (
	"fmt"

	"github.com/lockerd/lockerd/internal/rules/fact"
)

// formatRenewHolds is the first format with [RenewHolds].
const formatRenewHolds = 11

// MaxRenewals is the largest number of renewals in a [RenewHolds].
const MaxRenewals = 1024

// RenewHolds stands for one [Renew] without Attach for each of its renewals, in their order. It skips a renewal
// unless the hold is usable, is not ending, and already has the Renew's Owner, PinnedBy and PinKind. Result.Left lists
// the skipped renewals, and the sender must send a Renew for each. RenewHolds needs format 11.
type RenewHolds struct{ Renewals []Renewal }

// Renewal is the short form of a [Renew]: see [Renew.Short].
type Renewal struct {
	Fence Fence
	Pin   Pin

	// Digest stands for Owner, PinnedBy and PinKind. The fence alone is not enough, because a new cluster
	// may have given the fence of a former cluster's hold to another owner.
	Digest uint32
}

// Short returns the form that c has in a [RenewHolds].
func (c Renew) Short() Renewal {
	return Renewal{c.Fence, c.Pin, renewalDigest(c.Owner, c.PinnedBy, c.PinKind)}
}

// renewalDigest is FNV-1a of both texts, each with a zero byte at its end, and then of the kind.
// It is part of the log's format.
func renewalDigest(owner, pinnedBy string, kind fact.Pin) uint32 {
	const offset, prime = 2166136261, 16777619
	digest := uint32(offset)
	for _, text := range [...]string{owner, pinnedBy} {
		for i := range len(text) {
			digest = (digest ^ uint32(text[i])) * prime
		}
		digest *= prime
	}
	for i := range len(kind) {
		digest = (digest ^ uint32(kind[i])) * prime
	}
	return digest
}

func (RenewHolds) kind() byte { return kindRenewHolds }

func (c RenewHolds) validate() error {
	if len(c.Renewals) > MaxRenewals {
		return fmt.Errorf("more than %d renewals", MaxRenewals)
	}
	return nil
}

func (m *Machine) renewHolds(c RenewHolds) (r Result) {
	for i, v := range c.Renewals {
		cl := m.holds.byKey.get(uint64(v.Fence))
		if cl != nil && v.fits(cl.hold) {
			m.renewHold(cl, Ask{}, Renew{Pin: v.Pin, PinnedBy: cl.hold.PinnedBy(), PinKind: cl.hold.stated().Pin})
		} else {
			r.Left = append(r.Left, uint32(i))
		}
	}
	return r
}

// fits reports whether the short form says all that its Renew says, and the sender needs no news of h.
func (v Renewal) fits(h *Hold) bool {
	usable := h.Suspended == nil && !h.reserved()
	return usable && h.Ending == nil && v.Digest == renewalDigest(h.Owner, h.PinnedBy(), h.stated().Pin)
}
