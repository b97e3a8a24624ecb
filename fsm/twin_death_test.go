package fsm

import "math"

// nameJob gives some requests of a script a name, and no promise of a status.
func (s *script) nameJob(a *Acquire) {
	if s.table.format >= FormatDeaths && !a.Job.Resumes && len(s.b)%3 == 0 {
		a.Call = Call{Name: "job", Digest: 1, Age: math.MaxUint32} // no wait changes this age
		a.Record, a.SignsOff, a.Autounlock = true, len(s.b)%2 == 0, a.Process.PID != 0 && a.Process.Host != ""
	}
}

// nameOnceJob lets two jobs and a call without a name share a schedule.
func (s *script) nameOnceJob(a *Acquire) {
	if name := []string{"", "backup", "vacuum"}[len(s.b)%3]; name != "" && s.table != nil && s.table.format >= formatOnceJobs-1 {
		a.Call = Call{Name: name, Digest: 1, Age: math.MaxUint32}
	}
}

func (s *script) endNamed(h *Hold) Command {
	return []Command{
		NoteExit{Owner: h.Owner, Fence: h.Fence},
		NoteExit{Fence: h.Fence, Died: true},
		ProcessGone{Process: h.Process, Fences: []Fence{h.Fence}},
		Release{Fence: h.Fence, Exit: ExitDied},
		Release{Fence: h.Fence},
	}[len(s.b)%5]
}

func (t *twin) noteExit(c NoteExit) Result {
	h := t.hold(c.Fence)
	switch {
	case h == nil || h.reserved() || c.Owner != "" && c.Owner != h.Owner:
		return Result{Code: NotHeld, Fence: c.Fence}
	case h.Suspended != nil:
		return Result{Code: NotHeld, Fence: c.Fence, Reason: h.suspendedText()}
	}
	d := h.Details()
	d.Exit = ExitLeft
	if h.Ending != nil && h.Ending.Cause == CauseLimit {
		d.Exit = ExitUnknown
	}
	if c.Died {
		d.Exit = ExitDied
	}
	if h.Call.Name != "" && !h.IsReservation() {
		h.Detail = d.orNil()
	}
	return Result{Fence: h.Fence, Locks: h.Locks}
}

func (t *twin) finalExit(h Hold, cause Cause, exit Exit) Exit {
	noted := h.Details().Exit
	applies := cause == CauseProcessGone || cause != CauseOwner && noted == ExitLeft
	evicted := cause == CauseUnreserved || h.Ending != nil && h.Ending.Cause == CauseUnreserved && cause != CauseOwner && cause != CauseProcessGone
	switch {
	case h.Call.Name == "" && exit == ExitDied:
		return ExitUnknown
	case exit == ExitUnknown && evicted && noted != ExitLeft && !h.reserved() && h.WantsExit() && t.format >= FormatDeaths:
		return ExitDied
	case exit == ExitUnknown && applies && !h.reserved():
		return noted
	}
	return exit
}

// lateExit returns the Exit of a lingering hold after a release.
func (t *twin) lateExit(h Hold, told Exit) Exit {
	had := h.Detail.Exit
	isUnseen := t.format >= FormatDeaths && had == ExitUnknown && h.Call.Name != ""
	switch {
	case had.AwaitsStatus() && !told.AwaitsStatus() && told != ExitNotRun, isUnseen && told == ExitDied:
		return told
	case isUnseen && told == ExitUnknown && h.Ending.Cause == CauseProcessGone:
		return ExitLeft
	}
	return had
}
