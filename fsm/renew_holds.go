package fsm

import "github.com/lockerd/lockerd/fsm/schema"

func (m *Machine) renewHolds(c schema.RenewHolds) (r schema.Result) {
	for i, v := range c.Renewals {
		cl := m.holds.byKey.get(uint64(v.Fence))
		if cl != nil && renewalFits(v, cl.hold) {
			m.renewHold(cl, schema.Ask{}, schema.Renew{Pin: v.Pin, PinnedBy: cl.hold.PinnedBy(), PinKind: cl.hold.StatedFacts().Pin})
		} else {
			r.Left = append(r.Left, uint32(i))
		}
	}
	return r
}

// renewalFits reports whether the short form says all that its Renew says, and the sender needs no news of h.
func renewalFits(v schema.Renewal, h *schema.Hold) bool {
	usable := h.Suspended == nil && !h.IsReserved()
	return usable && h.Ending == nil && v.Digest == schema.RenewalDigest(h.Owner, h.PinnedBy(), h.StatedFacts().Pin)
}
