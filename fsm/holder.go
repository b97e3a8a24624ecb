package fsm

import (
	"cmp"
	"fmt"

	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/rules/fact"
)

// This file stores what a holder reports about its job: the processes that keep the hold, its work outside the process tree,
// its checkpoints and its warnings. A hold is stranded if its holder has gone while such outside work may go on. The
// commands Output and Note only pass through the table to the history.

func (m *Machine) noteChild(c schema.NoteChild) schema.Result {
	return m.noteKeptBy(schema.KeptBy{Fence: c.Fence}, true)
}

func setChild(h *schema.Hold, child bool) {
	if d := h.Details(); d.Child != child {
		d.Child = child
		h.Detail = d.OrNil()
	}
}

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
		if tellsBeginning && m.format >= schema.FormatContinuations {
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

// keptAfter returns what keeps the hold after a note of this kind. A node sees leftovers, but not how the command has ended.
func keptAfter(h *schema.Hold, noted fact.Kept) fact.Kept {
	if noted == fact.KeptLeftovers && h.StatedFacts().Kept == fact.KeptCutShort {
		return fact.KeptCutShort
	}
	return noted
}

// setKept sets what keeps the hold. An empty text removes the kind too.
func setKept(h *schema.Hold, kind fact.Kept, text string) {
	h.SetKeptBy(text)
	if text == "" {
		kind = ""
	}
	if f := h.StatedFacts(); f.Kept != kind {
		f.Kept = kind
		h.SetStated(f)
	}
}

func addWrites(h *schema.Hold, w fact.Writes) {
	f := h.StatedFacts()
	f.Writes = f.Writes.With(w)
	h.SetStated(f)
}

func setStranded(h *schema.Hold, stranded bool) {
	if d := h.Details(); d.Stranded != stranded {
		d.Stranded = stranded
		h.Detail = d.OrNil()
	}
}

func (m *Machine) noteOutside(c schema.NoteOutside) schema.Result {
	cl, notHeld := m.usable(c.Owner, c.Fence)
	if cl == nil {
		return notHeld
	}
	h, d := *cl.hold, cl.hold.Details()
	switch {
	case c.Turn <= d.OutsideTurn:
	case c.Text == "" && d.Stranded:
		m.endHold(cl, schema.CauseProcessGone, "")
		m.grantWaiters()
	default:
		d.Outside, d.OutsideTurn = c.Text, c.Turn
		h.Detail = &d
		m.replaceHold(cl, &h)
	}
	return schema.Result{Fence: h.Fence, Locks: h.Locks}
}

// holderGone ends a hold whose process has ended, or strands it. The caller must call grantWaiters.
func (m *Machine) holderGone(c *claim) {
	if c.hold.Details().Outside == "" {
		m.endHold(c, schema.CauseProcessGone, "")
		return
	}
	h := *c.hold
	strand(&h, m.now)
	m.replaceHold(c, &h)
	m.events = append(m.events, m.holdEvent(schema.EventRenewed, &h)) // the process needs no further watch
}

// strand pins a hold with Failover, because nothing is left that would pause the work.
func strand(h *schema.Hold, now schema.Millis) {
	forgetDeath(h)
	h.Autounlock = false
	setStranded(h, true)
	if h.Failover != 0 {
		refreshHold(h, now)
		h.SetPin(schema.Pin{Turn: cmp.Or(h.Pin.Turn, 1), Pinned: true}, "")
	}
}

func (m checker) checkOutside(h *schema.Hold) error {
	d := h.Details()
	canEndByItself := h.Autounlock || h.Failover != 0 && !h.Pin.Pinned
	switch {
	case d.OutsideTurn != 0 && m.format < schema.FormatOutside, d.Outside != "" && d.OutsideTurn == 0:
		return fmt.Errorf("I22: fence %d has a note of outside work without a turn, or in format %d", h.Fence, m.format)
	case h.Stranded() && (d.Outside == "" || canEndByItself):
		return fmt.Errorf("I22: fence %d is stranded without outside work, or can end by itself", h.Fence)
	}
	return nil
}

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

// forgetDeath clears Orphaned, KeptBy, KeptForChild, ReturnBy, GoneAt, Unsure and Stranded.
func forgetDeath(h *schema.Hold) {
	h.SetOrphaned(nil)
	setKept(h, "", "")
	forgetHangUp(h)
	setUnsure(h, "")
	setStranded(h, false)
	setChild(h, false)
}

func (m *Machine) output(o schema.Output) schema.Result {
	user := o.User
	for _, r := range m.Runs(o.Locks[0]) {
		if r.Fence == o.Fence {
			user = r.UserName()
		}
	}
	h := m.Hold(o.Fence)
	if h != nil {
		user = h.UserName()
	}
	if user != o.User {
		return refused("the run with this fence belongs to another user")
	}
	return schema.Result{}
}

func (m *Machine) note(n schema.Note) schema.Result {
	m.notes = append(m.notes, n)
	return schema.Result{}
}
