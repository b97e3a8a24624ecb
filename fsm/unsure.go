package fsm

import "cmp"

// formatUnsure is the first format with [Unsure].
const formatUnsure = 8

// Unsure says that the node which watches the process of a hold cannot tell whether it lives, or that the leader
// cannot tell whether its children do. Text says who and why, in at most [MaxKeptBy] bytes. An empty Text says that
// the doubt is over.
//
// No [Vouch] counts for such a hold, so it fails over as on a host without a node. The mark ends when the hold
// moves, is asked for again, or is suspended. Unsure does nothing if the hold has another process. It needs format 8.
type Unsure struct {
	Fence   Fence
	Process Process
	Text    string
}

func (Unsure) kind() byte { return kindUnsure }

func (c Unsure) validate() error {
	if c.Fence == 0 {
		return errFence
	}
	return cmp.Or(checkProcess(c.Process), checkText("doubt of a node", c.Text, MaxKeptBy))
}

func (m *Machine) unsure(c Unsure) Result {
	cl := m.holds.byKey.get(uint64(c.Fence))
	if cl == nil || !cl.endsWith(c.Process) {
		return Result{}
	}
	h := *cl.hold
	// A hold that was vouched for needs its whole Failover. One that can be vouched for again gets it too, and
	// comes to the leader's attention when it is late anew.
	losesVoucher := h.Contact == ContactWatched && c.Text != ""
	mayRegainVoucher := h.Contact != ContactFresh && c.Text == "" && h.Unsure() != ""
	if losesVoucher || mayRegainVoucher {
		h.refresh(m.now)
	}
	h.setUnsure(c.Text)
	m.replaceHold(cl, &h)
	return Result{}
}

// Unsure returns the Text of the latest [Unsure] about the hold's process.
func (h *Hold) Unsure() string {
	if h.Detail == nil {
		return ""
	}
	return h.Detail.Unsure
}

// setUnsure is for a Hold that is not in the table yet.
func (h *Hold) setUnsure(text string) {
	if text != h.Unsure() {
		d := h.Details()
		d.Unsure = text
		h.Detail = d.orNil()
	}
}
