package fsm

func (t *twin) noteCheckpoint(c NoteCheckpoint) Result {
	h := t.hold(c.Fence)
	switch {
	case t.format < 9:
		return Result{Code: Refused}
	case h == nil || h.Suspended != nil || h.reserved() || h.Owner != c.Owner:
		return Result{Code: NotHeld, Fence: c.Fence}
	}
	if d := h.Details(); c.Turn > d.CheckpointTurn {
		d.Checkpoint, d.CheckpointTurn = c.Saved, c.Turn
		if c.Continues {
			d.Continues = true
		}
		h.Detail = &d
	}
	return Result{Fence: h.Fence, Locks: h.Locks}
}
