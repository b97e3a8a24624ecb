package fsm

// hold returns the hold with a fence, or nil.
func (t *twin) hold(f Fence) *Hold {
	for i := range t.holds {
		if t.holds[i].Fence == f {
			return &t.holds[i]
		}
	}
	return nil
}

// dueHolds handles the deadlines that have come, the earliest first.
func (t *twin) dueHolds() {
	for {
		first, at, cause := Hold{}, t.now+1, CauseNone
		for _, h := range t.holds {
			due := func(from, span Millis, c Cause) {
				if span != 0 && from+span+1 < at {
					first, at, cause = h, from+span+1, c
				}
			}
			if h.Ending == nil || h.GivingWay() && !h.reserved() {
				due(h.Granted, h.Limit, CauseLimit)
			} else if twinAwaits(h) && h.Failover != 0 && !h.Pin.Pinned && !h.Ending.Outlived {
				due(0, max(h.Ending.At+h.Notice, h.Renewed+h.Failover), CauseNone)
			} else if (twinAwaits(h) || h.Ending.Outlived) && h.Limit != 0 {
				due(max(h.Ending.At, h.Renewed, h.Granted+h.Limit), h.Notice, CauseNone)
			} else if !h.reserved() && !twinAwaits(h) && !h.Ending.Outlived {
				end := h.Ending.At + h.Notice
				due(0, max(end, min(h.Renewed, end)+h.Failover), CauseNone)
			}
			if !h.Details().Ripe {
				due(h.Granted, h.Details().PreemptAfter, CausePreempted)
			}
			due(h.Renewed, h.Lease, CauseLease)
			due(0, h.ReturnBy(), CauseProcessGone)
			if h.Orphaned() != nil {
				due(*h.Orphaned(), 2000, CauseProcessGone)
			}
			if h.Due() != 0 {
				due(0, h.Due()-1, CauseFailover)
			} else if h.Contact == ContactFresh && !h.Pin.Pinned {
				due(h.Renewed, Millis(max(int(h.Failover+1)/2, int(h.Failover)-2000-int(twinHeadStart(h)))), CauseFailover)
			}
		}
		switch {
		case first.Fence == 0:
			return
		case cause == CausePreempted:
			d := first.Details()
			d.Ripe, t.hold(first.Fence).Detail = true, &d
		case cause == CauseFailover:
			t.loseContact(t.hold(first.Fence))
		case cause == CauseLimit && first.Notice != 0:
			t.giveNotice(first, cause, "")
		case cause == CauseProcessGone:
			t.holderGone(first)
		case cause == CauseNone && first.Ending.Wary && !first.Ending.Outlived && twinSees(first):
			t.hold(first.Fence).Ending = &Ending{CauseBroken, first.Ending.By, first.Ending.At, true, true}
		default:
			t.drop(first, cause, "")
		}
	}
}

// twinSees reports whether the holder counts as alive. The twin has no records of hosts.
func twinSees(h Hold) bool {
	hasProcess := h.Tied() || h.Process.Host != "" && h.Process.PID != 0
	return h.NeedsWatcher() && hasProcess && h.Suspended == nil && !h.reserved() && !h.Stranded() && h.Unsure() == ""
}

func (t *twin) noticeBreak(h Hold, by string, wary bool) {
	switch e := h.Ending; {
	case e == nil:
	case e.Outlived && !wary, e.Outlived && !twinSees(h):
		h.Ending = nil
	case e.Wary && !wary:
		t.hold(h.Fence).Ending = &Ending{Cause: e.Cause, By: e.By, At: e.At}
	}
	t.beginEnding(h, CauseBroken, by, wary)
}

func (t *twin) giveNotice(h Hold, cause Cause, by string) { t.beginEnding(h, cause, by, false) }

func (t *twin) beginEnding(h Hold, cause Cause, by string, wary bool) {
	sterner := h.GivingWay() && !cause.GivesWay() || cause == CauseBroken && twinAwaits(h) && !h.showsTicket()
	if h.Ending != nil && !sterner {
		return
	}
	ending := &Ending{Cause: cause, By: by, At: t.now, Wary: wary}
	t.hold(h.Fence).Ending = ending
	e := holdEvent(h)
	e.Cause, e.By = cause, by
	t.event(EventEnding, e)
	if r, ok := t.answers[h.Ask]; ok {
		r.Ending = ending
		t.answers[h.Ask] = r
	}
	for _, g := range t.guests(h.Fence, false) {
		if g.Notice != 0 {
			t.beginEnding(g, guestCause(cause), by, wary)
		}
	}
}

func (t *twin) move(c Move) Result {
	h := t.hold(c.Fence)
	switch {
	case t.format < 6:
		return Result{Code: Refused}
	case h == nil || h.Suspended != nil || h.reserved() || h.Owner != c.Owner:
		return Result{Code: NotHeld, Fence: c.Fence}
	case h.Process.Host != c.Process.Host || h.Process.Boot != c.Process.Boot:
		return Result{Code: Refused}
	}
	kind, rest, repeated := h.stated().Kept, h.KeptBy(), t.format >= 11 && h.Process == c.Process && !h.Stranded()
	h.Process, h.Autounlock = c.Process, h.Autounlock || h.Stranded()
	h.forgetDeath()
	if repeated {
		h.setKept(kind, rest)
	}
	t.event(EventRenewed, holdEvent(*h))
	return Result{Fence: h.Fence, Locks: h.Locks}
}

func (t *twin) keptBy(c KeptBy) Result {
	h := t.hold(c.Fence)
	switch {
	case t.format < 6:
		return Result{Code: Refused}
	case h == nil || h.Suspended != nil || h.reserved() || c.Owner != "" && h.Owner != c.Owner:
		return Result{Code: NotHeld, Fence: c.Fence}
	}
	if c.Kind == "leftovers" && h.stated().Kept == "cut_short" {
		c.Kind = "cut_short"
	}
	h.setKept(c.Kind, c.Text)
	if c.Kind == "cut_short" && c.Text != "" && h.restDue() == 0 {
		h.setRestDue(t.now + 30_000)
	}
	return Result{Fence: h.Fence, Locks: h.Locks}
}

func (t *twin) noteOutside(c NoteOutside) Result {
	h := t.hold(c.Fence)
	switch {
	case t.format < 8:
		return t.keptBy(KeptBy{Owner: c.Owner, Fence: c.Fence, Text: c.Text})
	case h == nil || h.Suspended != nil || h.reserved() || h.Owner != c.Owner:
		return Result{Code: NotHeld, Fence: c.Fence}
	}
	r, d := Result{Fence: h.Fence, Locks: h.Locks}, h.Details()
	if c.Turn > d.OutsideTurn && c.Text == "" && d.Stranded {
		t.drop(*h, CauseProcessGone, "")
		t.settle()
	} else if c.Turn > d.OutsideTurn {
		d.Outside, d.OutsideTurn = c.Text, c.Turn
		h.Detail = &d
	}
	return r
}

func (t *twin) noteWarning(c NoteWarning) Result {
	h := t.hold(c.Fence)
	switch {
	case t.format < 8:
		return Result{Code: Refused}
	case h == nil || h.Suspended != nil || h.reserved() || h.Owner != c.Owner:
		return Result{Code: NotHeld, Fence: c.Fence}
	}
	if d := h.Details(); c.Turn > d.WarningTurn {
		d.Warning, d.WarningTurn, d.WarningKind = c.Text, c.Turn, c.Kind
		h.Detail = &d
	}
	if c.Writes != nil {
		h.addWrites(*c.Writes)
	}
	return Result{Fence: h.Fence, Locks: h.Locks}
}

func (t *twin) holderGone(h Hold) {
	if h.Details().Outside == "" {
		t.drop(h, CauseProcessGone, "")
		return
	}
	t.hold(h.Fence).strand(t.now)
	t.awaitPinned()
	t.event(EventRenewed, holdEvent(*t.hold(h.Fence)))
}
