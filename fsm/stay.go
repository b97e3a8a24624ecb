package fsm

import (
	"github.com/lockerd/lockerd/internal/rules/warning"
)

// formatStay is the first format with [Stay], Vacate.KeepUnsaved and NoteWarning.Kind.
const formatStay = 10

// formatStayByDefault is the first format in which only a preemptible hold needs Vacate.KeepUnsaved to stay.
const formatStayByDefault = 15

// Stay says that a job which gives way could not be saved. If only a [Vacate] that lets it stay has asked for
// that, the hold is no longer ending. Any other ending hold is refused. Stay has no event, and can be repeated.
// The result is NotHeld as for a [Move]. It needs format 10.
type Stay struct {
	Owner string
	Fence Fence
}

func (Stay) kind() byte { return kindStay }

func (c *Stay) fields(f *fields) {
	f.text(&c.Owner, MaxOwner, "owner")
	numberField(f, &c.Fence)
}

func (c Stay) validate() error {
	if c.Fence == 0 {
		return errFence
	}
	return checkText("owner", c.Owner, MaxOwner)
}

// keepingFields are the fields of kindVacateKeeping.
func (c *Vacate) keepingFields(f *fields) {
	c.fields(f)
	c.KeepUnsaved = true
}

// vacateHold asks one hold to give way. A sterner request replaces a milder one, but not the reverse.
func (m *Machine) vacateHold(cl *claim, c Vacate) {
	h, d := *cl.hold, cl.hold.Details()
	alreadyMustGo := h.Ending != nil && !d.MayStay
	keeps := c.KeepUnsaved || m.format >= formatStayByDefault && d.PreemptAfter == 0
	// The guests of a job are ended by its notice, which Stay could not undo.
	mayStay := keeps && d.Movable && !d.Guests && !alreadyMustGo
	if mayStay && d.WarningKind == "" && h.WarningKind() == warning.Unsaved {
		return // its holder is too old for Stay, and would end the job
	}
	if mayStay != d.MayStay {
		d.MayStay, h.Detail = mayStay, &d
		m.replaceHold(cl, &h)
	}
	m.giveNotice(cl, CauseDrained, c.By)
}

func (m *Machine) stay(c Stay) Result {
	cl, notHeld := m.usable(c.Owner, c.Fence)
	if cl == nil {
		return notHeld
	}
	h, d := *cl.hold, cl.hold.Details()
	if h.Ending != nil {
		if h.Ending.Cause != CauseDrained || !d.MayStay {
			return refused("the hold must end, even without a checkpoint")
		}
		d.MayStay, h.Detail, h.Ending = false, &d, nil
		m.replaceHold(cl, &h)
		m.amendAnswer(h.Ask, func(r *Result) { r.Ending = nil })
	}
	return Result{Fence: h.Fence, Locks: h.Locks}
}
