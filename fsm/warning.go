package fsm

import (
	"fmt"

	"github.com/lockerd/lockerd/fsm/schema"
)

func (m *Machine) noteWarning(c schema.NoteWarning) schema.Result {
	cl, notHeld := m.usable(c.Owner, c.Fence)
	if cl == nil {
		return notHeld
	}
	h, d := *cl.hold, cl.hold.Details()
	if c.Turn > d.WarningTurn {
		d.Warning, d.WarningTurn, d.WarningKind = c.Text, c.Turn, c.Kind
		h.Detail = &d
	}
	if c.Writes != nil {
		addWrites(&h, *c.Writes)
	}
	if h.Detail != cl.hold.Detail || c.Writes != nil {
		m.replaceHold(cl, &h)
	}
	return schema.Result{Fence: h.Fence, Locks: h.Locks}
}

func isWarned(h *schema.Hold) bool { return h.Warning() != "" || h.Intruder() != "" }

func (m checker) checkWarning(h *schema.Hold) error {
	d := h.Details()
	aheadOfFormat := d.WarningTurn != 0 && m.format < schema.FormatWarning
	lacksTurn := d.Warning != "" && d.WarningTurn == 0
	if aheadOfFormat || lacksTurn {
		return fmt.Errorf("I22: fence %d has a warning without a turn, or in format %d", h.Fence, m.format)
	}
	return nil
}

func (m checker) checkWarned() error {
	warned := 0
	for _, c := range m.holds.claims {
		if !isWarned(c.hold) {
			continue
		}
		warned++
		if m.warned[c.hold.Fence] != c {
			return fmt.Errorf("I8: the index of warnings lacks fence %d", c.hold.Fence)
		}
	}
	if warned != len(m.warned) {
		return fmt.Errorf("I8: %d holds have a warning, but their index has %d", warned, len(m.warned))
	}
	return nil
}

// HoldsWithWarnings returns the holds that have a [schema.Hold.Warning] or a [schema.Hold.Intruder], in no order. They have an
// index, because each scrape of the metrics asks for them, and grants wait meanwhile.
func (m *View) HoldsWithWarnings() (holds []*schema.Hold) {
	for _, c := range m.warned {
		holds = append(holds, m.lend(c))
	}
	return holds
}
