package fsm

import (
	"fmt"

	"github.com/lockerd/lockerd/fsm/schema"
)

func (m *Machine) noteCheckpoint(c schema.NoteCheckpoint) schema.Result {
	cl, notHeld := m.usable(c.Owner, c.Fence)
	if cl == nil {
		return notHeld
	}
	h, d := *cl.hold, cl.hold.Details()
	if c.Turn > d.CheckpointTurn {
		d.Checkpoint, d.CheckpointTurn, d.Continues = c.Saved, c.Turn, d.Continues || c.Continues
		d.Repeats = d.Repeats || c.Repeats
		tellsBeginning := h.Details().CheckpointTurn == 0 || d.Continues != h.Details().Continues
		if tellsBeginning && m.format >= schema.FormatSequels {
			m.noteBeginning(&h, &d)
		}
		h.Detail = &d
		m.replaceHold(cl, &h)
		m.recheckPrecedence(h.Locks...)
	}
	return schema.Result{Fence: h.Fence, Locks: h.Locks}
}

func (m checker) checkCheckpoint(h *schema.Hold) error {
	d := h.Details()
	tooEarly := d.CheckpointTurn != 0 && m.format < schema.FormatCheckpoints
	if tooEarly || d.Checkpoint != 0 && d.CheckpointTurn == 0 {
		return fmt.Errorf("I22: fence %d has a checkpoint without a turn, or in format %d", h.Fence, m.format)
	}
	return nil
}
