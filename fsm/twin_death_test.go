package fsm

import (
	"math"

	"github.com/lockerd/lockerd/fsm/schema"
)

// nameJob gives some requests of a script a name, and no promise of a status.
func (s *script) nameJob(a *schema.Acquire) {
	if s.table.format >= schema.FormatDeaths && !a.Job.Resumes && len(s.b)%3 == 0 {
		a.Call = schema.Call{Name: "job", Digest: 1, Age: math.MaxUint32} // no wait changes this age
		a.Record, a.SignsOff, a.Autounlock = true, len(s.b)%2 == 0, a.Process.PID != 0 && a.Process.Host != ""
	}
}

// nameOnceJob lets two jobs and a call without a name share a schedule.
func (s *script) nameOnceJob(a *schema.Acquire) {
	if name := []string{"", "backup", "vacuum"}[len(s.b)%3]; name != "" && s.table != nil && s.table.format >= schema.FormatOnceJobs-1 {
		a.Call = schema.Call{Name: name, Digest: 1, Age: math.MaxUint32}
	}
}

func (s *script) endNamed(h *schema.Hold) schema.Command {
	return []schema.Command{
		schema.NoteExit{Owner: h.Owner, Fence: h.Fence},
		schema.NoteExit{Fence: h.Fence, Died: true},
		schema.ProcessGone{Process: h.Process, Fences: []schema.Fence{h.Fence}},
		schema.Release{Fence: h.Fence, Exit: schema.ExitDied},
		schema.Release{Fence: h.Fence},
	}[len(s.b)%5]
}

func (t *twin) noteExit(c schema.NoteExit) schema.Result {
	h := t.hold(c.Fence)
	switch {
	case h == nil || h.IsReserved() || c.Owner != "" && c.Owner != h.Owner:
		return schema.Result{Code: schema.NotHeld, Fence: c.Fence}
	case h.Suspended != nil:
		return schema.Result{Code: schema.NotHeld, Fence: c.Fence, Reason: suspendedText(h)}
	}
	d := h.Details()
	d.Exit = schema.ExitLeft
	if h.Ending != nil && h.Ending.Cause == schema.CauseLimit {
		d.Exit = schema.ExitUnknown
	}
	if c.Died {
		d.Exit = schema.ExitDied
	}
	if h.Call.Name != "" && !h.IsReservation() {
		h.Detail = d.OrNil()
	}
	return schema.Result{Fence: h.Fence, Locks: h.Locks}
}

func (t *twin) finalExit(h schema.Hold, cause schema.Cause, exit schema.Exit) schema.Exit {
	noted := h.Details().Exit
	applies := cause == schema.CauseProcessGone || cause != schema.CauseOwner && noted == schema.ExitLeft
	evicted := cause == schema.CauseUnreserved || h.Ending != nil && h.Ending.Cause == schema.CauseUnreserved && cause != schema.CauseOwner && cause != schema.CauseProcessGone
	switch {
	case h.Call.Name == "" && exit == schema.ExitDied:
		return schema.ExitUnknown
	case exit == schema.ExitUnknown && evicted && noted != schema.ExitLeft && !h.IsReserved() && h.WantsExit() && t.format >= schema.FormatDeaths:
		return schema.ExitDied
	case exit == schema.ExitUnknown && applies && !h.IsReserved():
		return noted
	}
	return exit
}

// LateExit returns the Exit of a lingering hold after a release.
func (t *twin) lateExit(h schema.Hold, told schema.Exit) schema.Exit {
	had := h.Detail.Exit
	isUnseen := t.format >= schema.FormatDeaths && had == schema.ExitUnknown && h.Call.Name != ""
	switch {
	case had.AwaitsStatus() && !told.AwaitsStatus() && told != schema.ExitNotRun, isUnseen && told == schema.ExitDied:
		return told
	case isUnseen && told == schema.ExitUnknown && h.Ending.Cause == schema.CauseProcessGone:
		return schema.ExitLeft
	}
	return had
}
