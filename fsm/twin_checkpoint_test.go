package fsm

import "github.com/lockerd/lockerd/fsm/schema"

func (t *twin) noteCheckpoint(c schema.NoteCheckpoint) schema.Result {
	h := t.hold(c.Fence)
	switch {
	case t.format < 9, c.Repeats && t.format < 11:
		return schema.Result{Code: schema.Refused}
	case h == nil || h.Suspended != nil || h.IsReserved() || h.Owner != c.Owner:
		return schema.Result{Code: schema.NotHeld, Fence: c.Fence}
	}
	if d := h.Details(); c.Turn > d.CheckpointTurn {
		if t.format >= 12 && (d.CheckpointTurn == 0 || c.Continues && !d.Continues) {
			d.Intruder, d.StartedOver = t.beginning(*h, c.Continues)
		}
		d.Checkpoint, d.CheckpointTurn = c.Saved, c.Turn
		if c.Continues {
			d.Continues = true
		}
		if c.Repeats {
			d.Repeats = true
		}
		h.Detail = &d
	}
	return schema.Result{Fence: h.Fence, Locks: h.Locks}
}

func (t *twin) stay(c schema.Stay) schema.Result {
	h := t.hold(c.Fence)
	switch {
	case t.format < 10:
		return schema.Result{Code: schema.Refused}
	case h == nil || h.Suspended != nil || h.IsReserved() || h.Owner != c.Owner:
		return schema.Result{Code: schema.NotHeld, Fence: c.Fence}
	case h.Ending == nil:
	case h.Ending.Cause != schema.CauseDrained || !h.Details().MayStay:
		return schema.Result{Code: schema.Refused}
	default:
		d := h.Details()
		d.MayStay, h.Detail, h.Ending = false, &d, nil
		if r, ok := t.answers[h.Ask]; ok {
			r.Ending = nil
			t.answers[h.Ask] = r
		}
	}
	return schema.Result{Fence: h.Fence, Locks: h.Locks}
}
