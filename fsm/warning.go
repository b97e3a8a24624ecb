package fsm

import (
	"cmp"
	"errors"
	"fmt"

	"github.com/lockerd/lockerd/internal/rules/fact"
	"github.com/lockerd/lockerd/internal/rules/warning"
)

// formatWarning is the first format with [NoteWarning].
const formatWarning = 8

const maxWarningKind = warning.MaxKind

// NoteWarning sets the warning of a hold: its holder tells people what is wrong with a job that runs on.
// An empty Text removes the warning. It affects no grant. As with [NoteOutside], only the note with the
// highest Turn counts. The result is NotHeld as for a [Move]. It needs format 8.
type NoteWarning struct {
	Owner string
	Fence Fence
	Turn  uint64
	Text  string
	Kind  string `json:",omitempty"` // a word for programs, such as "unsaved"; it is dropped below format 10

	// Writes, if not nil, is added to the writes of [Hold.Facts], whatever the Turn. It is dropped below format 13.
	Writes *fact.Writes `json:",omitempty"`
}

func (c NoteWarning) kind() byte {
	switch {
	case c.Writes != nil:
		return kindNoteWarningWrites
	case c.Kind != "":
		return kindNoteWarningKind
	}
	return kindNoteWarning
}

// kindFields are the fields of kindNoteWarningKind.
func (c *NoteWarning) kindFields(f *fields) {
	c.fields(f)
	f.text(&c.Kind, maxWarningKind, "kind of warning")
	if f.reads && c.Kind == "" {
		f.r.fail("a warning without its kind")
	}
}

func (c NoteWarning) validate() error {
	switch {
	case c.Fence == 0:
		return errFence
	case c.Turn == 0:
		return errors.New("a warning needs a turn")
	}
	return cmp.Or(checkText("owner", c.Owner, MaxOwner), checkText("warning", c.Text, MaxKeptBy), checkText("kind of warning", c.Kind, maxWarningKind),
		checkWrites(c.Writes))
}

func (m *Machine) noteWarning(c NoteWarning) Result {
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
		h.addWrites(*c.Writes)
	}
	if h.Detail != cl.hold.Detail || c.Writes != nil {
		m.replaceHold(cl, &h)
	}
	return Result{Fence: h.Fence, Locks: h.Locks}
}

// Warning returns the Text of the latest [NoteWarning]. It is empty if the hold has outlived its holder,
// who can then no longer remove it.
func (h *Hold) Warning() string {
	if h.Detail == nil || h.outlivesHolder() {
		return ""
	}
	return h.Detail.Warning
}

func (h *Hold) outlivesHolder() bool { return h.Suspended != nil || h.reserved() || h.Stranded() }

// WarningKind returns the Kind of [Hold.Warning], also if an older holder has stated none. It is empty without a warning.
func (h *Hold) WarningKind() string {
	if h.Detail == nil {
		return ""
	}
	return warning.KindOf(h.Detail.WarningKind, h.Warning())
}

// Intruder returns Detail.Intruder while the job runs. That job may have lost an update of the other one.
func (h *Hold) Intruder() string {
	if h.Detail == nil || h.Suspended != nil || h.Detail.Reserved {
		return ""
	}
	return h.Detail.Intruder
}

func (h *Hold) warned() bool { return h.Warning() != "" || h.Intruder() != "" }

func (m *Machine) checkWarning(h *Hold) error {
	d := h.Details()
	aheadOfFormat := d.WarningTurn != 0 && m.format < formatWarning
	lacksTurn := d.Warning != "" && d.WarningTurn == 0
	if aheadOfFormat || lacksTurn {
		return fmt.Errorf("I22: fence %d has a warning without a turn, or in format %d", h.Fence, m.format)
	}
	return nil
}

func (m *Machine) checkWarned() error {
	warned := 0
	for _, c := range m.holds.claims {
		if !c.hold.warned() {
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

// HoldsWithWarnings returns the holds that have a [Hold.Warning] or a [Hold.Intruder], in no order. They have an
// index, because each scrape of the metrics asks for them, and grants wait meanwhile.
func (m *Machine) HoldsWithWarnings() (holds []*Hold) {
	for _, c := range m.warned {
		holds = append(holds, m.lend(c))
	}
	return holds
}
