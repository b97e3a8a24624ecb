package fsm

// A node can deliver a Renew with Attach long after its client has moved on. So a hold remembers
// Renew.Sent of its attachment, and refuses those that were sent earlier.

// formatSent is the first format with Renew.Sent.
const formatSent = 13

func (c Renew) isLateFor(h *Hold) bool { return c.Sent != 0 && c.Sent < h.attachSent() }

func (h *Hold) setAttachSent(sent uint64) {
	t := h.troubles()
	t.attachSent = sent
	h.setTrouble(t)
}

// AttachSent returns the Renew.Sent with which a node repeats the present attachment of a hold, without undoing a later one.
func (m *Machine) AttachSent(f Fence) uint64 {
	c := m.holds.byKey.get(uint64(f))
	if c == nil || m.format < formatSent {
		return 0
	}
	return max(c.hold.attachSent(), 1)
}
