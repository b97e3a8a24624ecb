package fsm

import "github.com/lockerd/lockerd/fsm/schema"

func (m *Machine) unsure(c schema.Unsure) schema.Result {
	cl := m.holds.byKey.get(uint64(c.Fence))
	if cl == nil || !cl.endsWith(c.Process) {
		return schema.Result{}
	}
	h := *cl.hold
	// A hold that was vouched for needs its whole Failover. One that can be vouched for again gets it too, and
	// comes to the leader's attention when it is late anew.
	losesVoucher := h.Contact == schema.ContactWatched && c.Text != ""
	mayRegainVoucher := h.Contact != schema.ContactFresh && c.Text == "" && h.Unsure() != ""
	if losesVoucher || mayRegainVoucher {
		refreshHold(&h, m.now)
	}
	setUnsure(&h, c.Text)
	m.replaceHold(cl, &h)
	return schema.Result{}
}

// setUnsure is for a Hold that is not in the table yet.
func setUnsure(h *schema.Hold, text string) {
	if text != h.Unsure() {
		d := h.Details()
		d.Unsure = text
		h.Detail = d.OrNil()
	}
}
