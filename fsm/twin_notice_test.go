package fsm

import "github.com/lockerd/lockerd/fsm/schema"

// hold returns the hold with a fence, or nil.
func (t *twin) hold(f schema.Fence) *schema.Hold {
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
		first, at, cause := schema.Hold{}, t.now+1, schema.CauseNone
		for _, h := range t.holds {
			due := func(from, span schema.Millis, c schema.Cause) {
				if span != 0 && from+span+1 < at {
					first, at, cause = h, from+span+1, c
				}
			}
			if h.Ending == nil || h.GivingWay() && !h.IsReserved() {
				due(h.Granted, h.Limit, schema.CauseLimit)
			} else if twinAwaits(h) && h.Failover != 0 && !h.Pin.Pinned && !h.Ending.Outlived {
				due(0, max(h.Ending.At+h.Notice, h.Renewed+h.Failover), schema.CauseNone)
			} else if (twinAwaits(h) || h.Ending.Outlived) && h.Limit != 0 {
				due(max(h.Ending.At, h.Renewed, h.Granted+h.Limit), h.Notice, schema.CauseNone)
			} else if !h.IsReserved() && !twinAwaits(h) && !h.Ending.Outlived {
				end := h.Ending.At + h.Notice
				due(0, max(end, min(h.Renewed, end)+h.Failover), schema.CauseNone)
			}
			if !h.Details().Ripe {
				due(h.Granted, h.Details().PreemptAfter, schema.CausePreempted)
			}
			due(h.Renewed, h.Lease, schema.CauseLease)
			due(0, h.ReturnBy(), schema.CauseProcessGone)
			if h.Orphaned() != nil {
				due(*h.Orphaned(), 2000, schema.CauseProcessGone)
			}
			if h.Due() != 0 {
				due(0, h.Due()-1, schema.CauseFailover)
			} else if h.Contact == schema.ContactFresh && !h.Pin.Pinned {
				due(h.Renewed, schema.Millis(max(int(h.Failover+1)/2, int(h.Failover)-2000-int(twinHeadStart(h)))), schema.CauseFailover)
			}
		}
		switch {
		case first.Fence == 0:
			return
		case cause == schema.CausePreempted:
			d := first.Details()
			d.Ripe, t.hold(first.Fence).Detail = true, &d
		case cause == schema.CauseFailover:
			t.loseContact(t.hold(first.Fence))
		case cause == schema.CauseLimit && first.Notice != 0:
			t.giveNotice(first, cause, "")
		case cause == schema.CauseProcessGone:
			t.holderGone(first)
		case cause == schema.CauseNone && first.Ending.Wary && !first.Ending.Outlived && t.spares(first):
			t.hold(first.Fence).Ending = &schema.Ending{Cause: schema.CauseBroken, By: first.Ending.By, At: first.Ending.At, Wary: true, Outlived: true}
		default:
			t.drop(first, cause, "")
		}
	}
}

// twinSees reports whether the holder counts as alive. The twin has no records of hosts.
func twinSees(h schema.Hold) bool {
	hasProcess := h.Tied() || h.Process.Host != "" && h.Process.PID != 0
	return h.NeedsWatcher() && hasProcess && h.Suspended == nil && !h.IsReserved() && !h.Stranded() && h.Unsure() == ""
}

// spares reports whether a wary break leaves the lock to the holder after its notice.
func (t *twin) spares(h schema.Hold) bool {
	if t.format < 16 {
		return twinSees(h)
	}
	return h.Suspended == nil && !h.IsReserved() && (h.Failover == 0 || h.Pin.Pinned)
}

// refusesWary reports whether a wary break of the hold is refused.
func (t *twin) refusesWary(h schema.Hold) bool {
	if t.format < 16 {
		return h.Notice == 0 && twinSees(h)
	}
	return h.Suspended == nil && !h.IsReserved() && (h.Notice == 0 || h.Stranded())
}

func (t *twin) noticeBreak(h schema.Hold, by string, wary bool) {
	switch e := h.Ending; {
	case e == nil:
	case e.Outlived && !wary, e.Outlived && !t.spares(h):
		h.Ending = nil
	case e.Wary && !wary:
		t.hold(h.Fence).Ending = &schema.Ending{Cause: e.Cause, By: e.By, At: e.At}
	}
	t.beginEnding(h, schema.CauseBroken, by, wary)
}

func (t *twin) giveNotice(h schema.Hold, cause schema.Cause, by string) {
	t.beginEnding(h, cause, by, false)
}

func (t *twin) beginEnding(h schema.Hold, cause schema.Cause, by string, wary bool) {
	sterner := h.GivingWay() && !cause.GivesWay() || cause == schema.CauseBroken && twinAwaits(h) && !h.ShowsTicket()
	if h.Ending != nil && !sterner {
		return
	}
	ending := &schema.Ending{Cause: cause, By: by, At: t.now, Wary: wary}
	t.hold(h.Fence).Ending = ending
	e := holdEvent(h)
	e.Cause, e.By = cause, by
	t.event(schema.EventEnding, e)
	if r, ok := t.answers[h.Ask]; ok {
		r.Ending = ending
		t.answers[h.Ask] = r
	}
	t.noteEnd(h, cause, by, schema.ExitUnknown)
	for _, g := range t.guests(h.Fence, false) {
		if g.Notice != 0 {
			t.beginEnding(g, guestCause(cause), by, wary)
		}
	}
}

func (t *twin) move(c schema.Move) schema.Result {
	h := t.hold(c.Fence)
	switch {
	case t.format < 6:
		return schema.Result{Code: schema.Refused}
	case h == nil || h.Suspended != nil || h.IsReserved() || h.Owner != c.Owner:
		return schema.Result{Code: schema.NotHeld, Fence: c.Fence}
	case h.Process.Host != c.Process.Host || h.Process.Boot != c.Process.Boot:
		return schema.Result{Code: schema.Refused}
	}
	kind, rest, repeated := h.StatedFacts().Kept, h.KeptBy(), t.format >= 11 && h.Process == c.Process && !h.Stranded()
	h.Process, h.Autounlock = c.Process, h.Autounlock || h.Stranded()
	forgetDeath(h)
	if repeated {
		setKept(h, kind, rest)
	}
	t.event(schema.EventRenewed, holdEvent(*h))
	return schema.Result{Fence: h.Fence, Locks: h.Locks}
}

func (t *twin) keptBy(c schema.KeptBy) schema.Result {
	h := t.hold(c.Fence)
	switch {
	case t.format < 6:
		return schema.Result{Code: schema.Refused}
	case h == nil || h.Suspended != nil || h.IsReserved() || c.Owner != "" && h.Owner != c.Owner:
		return schema.Result{Code: schema.NotHeld, Fence: c.Fence}
	}
	if t.format < 17 {
		c.Exit = schema.ExitUnknown
	} else if c.Kind == "killed" {
		t.noteEnd(*h, schema.CauseBroken, "", schema.ExitUnknown)
	}
	if c.Kind == "killed" {
		c.Kind = "cut_short"
	}
	if c.Kind == "leftovers" && h.StatedFacts().Kept == "cut_short" {
		c.Kind = "cut_short"
	}
	setKept(h, c.Kind, c.Text)
	if c.Kind == "cut_short" && c.Text != "" && h.RestDue() == 0 {
		h.SetRestDue(t.now + 30_000)
	}
	r := schema.Result{Fence: h.Fence, Locks: h.Locks}
	if c.Exit != schema.ExitUnknown && h.CommandExit() == schema.ExitUnknown && h.Run != nil && h.Run.Once {
		h.SetCommandExit(c.Exit)
		t.skip()
		t.settle()
	}
	return r
}

func (t *twin) noteOutside(c schema.NoteOutside) schema.Result {
	h := t.hold(c.Fence)
	switch {
	case t.format < 8:
		return t.keptBy(schema.KeptBy{Owner: c.Owner, Fence: c.Fence, Text: c.Text})
	case h == nil || h.Suspended != nil || h.IsReserved() || h.Owner != c.Owner:
		return schema.Result{Code: schema.NotHeld, Fence: c.Fence}
	}
	r, d := schema.Result{Fence: h.Fence, Locks: h.Locks}, h.Details()
	if c.Turn > d.OutsideTurn && c.Text == "" && d.Stranded {
		t.drop(*h, schema.CauseProcessGone, "")
		t.settle()
	} else if c.Turn > d.OutsideTurn {
		d.Outside, d.OutsideTurn = c.Text, c.Turn
		h.Detail = &d
	}
	return r
}

func (t *twin) noteWarning(c schema.NoteWarning) schema.Result {
	h := t.hold(c.Fence)
	switch {
	case t.format < 8:
		return schema.Result{Code: schema.Refused}
	case h == nil || h.Suspended != nil || h.IsReserved() || h.Owner != c.Owner:
		return schema.Result{Code: schema.NotHeld, Fence: c.Fence}
	}
	if d := h.Details(); c.Turn > d.WarningTurn {
		d.Warning, d.WarningTurn, d.WarningKind = c.Text, c.Turn, c.Kind
		h.Detail = &d
	}
	if c.Writes != nil {
		addWrites(h, *c.Writes)
	}
	return schema.Result{Fence: h.Fence, Locks: h.Locks}
}

func (t *twin) holderGone(h schema.Hold) {
	if h.Details().Outside == "" {
		t.drop(h, schema.CauseProcessGone, "")
		return
	}
	strand(t.hold(h.Fence), t.now)
	t.awaitPinned()
	t.event(schema.EventRenewed, holdEvent(*t.hold(h.Fence)))
}
