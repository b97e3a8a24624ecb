package fsm

import (
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/rules/warning"
)

// formatStayByDefault is the first format in which only a preemptible hold needs Vacate.KeepUnsaved to stay.
const formatStayByDefault = 15

// vacateHold asks one hold to give way. A sterner request replaces a milder one, but not the reverse.
func (m *Machine) vacateHold(cl *claim, c schema.Vacate) {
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
	m.giveNotice(cl, schema.CauseDrained, c.By)
}

func (m *Machine) stay(c schema.Stay) schema.Result {
	cl, notHeld := m.usable(c.Owner, c.Fence)
	if cl == nil {
		return notHeld
	}
	h, d := *cl.hold, cl.hold.Details()
	if h.Ending != nil {
		if h.Ending.Cause != schema.CauseDrained || !d.MayStay {
			return refused("the hold must end, even without a checkpoint")
		}
		d.MayStay, h.Detail, h.Ending = false, &d, nil
		m.replaceHold(cl, &h)
		m.amendAnswer(h.Ask, func(r *schema.Result) { r.Ending = nil })
	}
	return schema.Result{Fence: h.Fence, Locks: h.Locks}
}
