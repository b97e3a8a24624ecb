package fsm

import (
	"cmp"
	"errors"
	"fmt"
)

// formatCheckpoints is the first format with [NoteCheckpoint].
const formatCheckpoints = 9

// formatRepeats is the first format with NoteCheckpoint.Repeats.
const formatRepeats = 11

// NoteCheckpoint records what a holder says about the checkpoints of its job. That can give its waiters precedence. As with
// [NoteWarning], only the note with the highest Turn counts. The result is NotHeld as for a [Move]. It needs format 9.
type NoteCheckpoint struct {
	Owner     string
	Fence     Fence
	Turn      uint64
	Saved     uint64 // the time of the last good checkpoint, in Unix milliseconds by the job's clock; 0 if there is none
	Continues bool   // the job was restored from a checkpoint under this hold
	Repeats   bool   `json:",omitempty"` // it had run on after that checkpoint; this is dropped below format 11
}

func (c NoteCheckpoint) kind() byte {
	if c.Repeats {
		return kindNoteRepeats
	}
	return kindNoteCheckpoint
}

// repeatsFields are the fields of kindNoteRepeats.
func (c *NoteCheckpoint) repeatsFields(f *fields) {
	c.fields(f)
	c.Repeats = true
}

func (c *NoteCheckpoint) fields(f *fields) {
	f.text(&c.Owner, MaxOwner, "owner")
	numberField(f, &c.Fence)
	numberField(f, &c.Turn)
	numberField(f, &c.Saved)
	f.flag(&c.Continues)
}

func (c NoteCheckpoint) validate() error {
	var err error
	switch {
	case c.Fence == 0:
		err = errFence
	case c.Turn == 0:
		err = errors.New("a note of a checkpoint needs a turn")
	}
	return cmp.Or(err, checkText("owner", c.Owner, MaxOwner))
}

func (m *Machine) noteCheckpoint(c NoteCheckpoint) Result {
	cl, notHeld := m.usable(c.Owner, c.Fence)
	if cl == nil {
		return notHeld
	}
	h, d := *cl.hold, cl.hold.Details()
	if c.Turn > d.CheckpointTurn {
		d.Checkpoint, d.CheckpointTurn, d.Continues = c.Saved, c.Turn, d.Continues || c.Continues
		d.Repeats = d.Repeats || c.Repeats
		tellsBeginning := h.Details().CheckpointTurn == 0 || d.Continues != h.Details().Continues
		if tellsBeginning && m.format >= formatSequels {
			m.noteBeginning(&h, &d)
		}
		h.Detail = &d
		m.replaceHold(cl, &h)
		m.recheckPrecedence(h.Locks...)
	}
	return Result{Fence: h.Fence, Locks: h.Locks}
}

func (m *Machine) checkCheckpoint(h *Hold) error {
	d := h.Details()
	tooEarly := d.CheckpointTurn != 0 && m.format < formatCheckpoints
	if tooEarly || d.Checkpoint != 0 && d.CheckpointTurn == 0 {
		return fmt.Errorf("I22: fence %d has a checkpoint without a turn, or in format %d", h.Fence, m.format)
	}
	return nil
}
