package fsm

import (
	"cmp"

	"github.com/lockerd/lockerd/internal/rules/ident"
)

// FormatSynced is the first format with [NoteGone] and [Synced].
const FormatSynced = 13

// NoteGone is a [HangUp] for a hold with pending writes. The hold outlasts the Grace, and a [Synced] can then end it.
// The holder's return undoes the note, as it undoes a HangUp. NoteGone needs format 13.
type NoteGone HangUp

// Synced says that a process of User has waited for the writes of a hold whose job has ended, in place of a node. It
// ends the hold as a [ProcessGone] does. The result is NotHeld if the hold has ended, or its holder has returned. It is
// Refused for another user or kernel than the hold's. Synced needs format 13.
type Synced struct {
	Fence  Fence
	GoneAt Millis // [Hold.GoneAt], as the process has read it before its wait
	User   string
	Boot   string // as in [Process]
}

func (NoteGone) kind() byte { return kindNoteGone }
func (Synced) kind() byte   { return kindSynced }

func (c *NoteGone) fields(f *fields) { (*HangUp)(c).fields(f) }

func (c *Synced) fields(f *fields) {
	numberField(f, &c.Fence)
	numberField(f, &c.GoneAt)
	f.text(&c.User, MaxOwner, "user name")
	f.text(&c.Boot, MaxHost, "boot id")
}

func (c NoteGone) validate() error { return HangUp(c).validate() }

func (c Synced) validate() error {
	return cmp.Or(checkText("user name", c.User, MaxOwner), checkText("boot id", c.Boot, MaxHost))
}

func (m *Machine) noteGone(c NoteGone) Result {
	cl := m.hungUp(c.Ask)
	if cl != nil && cl.hold.GoneAt() == 0 {
		h := *cl.hold
		h.setGoneAt(m.now + c.Grace)
		m.replaceHold(cl, &h)
	}
	return Result{}
}

func (m *Machine) synced(c Synced) Result {
	cl := m.holds.byKey.get(uint64(c.Fence))
	switch {
	case cl == nil || !cl.hold.IsGone(m.now) || cl.hold.GoneAt() != c.GoneAt:
		return Result{Code: NotHeld, Fence: c.Fence}
	case cl.hold.UserName() != c.User:
		return refused("the killed job belongs to another user")
	case !ident.ParseBoot(c.Boot).SameKernel(ident.ParseBoot(cl.hold.Process.Boot)):
		return refused("the killed job ran on another host")
	}
	r := Result{Fence: c.Fence, Locks: cl.hold.Locks}
	m.holderGone(cl)
	m.grantWaiters()
	return r
}

// GoneAt returns the end of the grace time of a [NoteGone], or 0.
func (h *Hold) GoneAt() Millis { return h.troubles().goneAt }

// IsGone reports whether the job is known to have ended, so that only its writes keep the hold.
func (h *Hold) IsGone(now Millis) bool { return h.GoneAt() != 0 && now > h.GoneAt() }

func (h *Hold) setGoneAt(at Millis) {
	if at != h.GoneAt() {
		t := h.troubles()
		t.goneAt = at
		h.setTrouble(t)
	}
}

// forgetHangUp undoes a [HangUp] or a [NoteGone].
func (h *Hold) forgetHangUp() {
	h.setReturnBy(0)
	h.setGoneAt(0)
}
