package fsm

import (
	"cmp"
	"slices"
)

// addGuests turns many commands into requests of parents, guests and parts.
func (s *script) addGuests(c Command) Command {
	if _, joins := c.(NodeJoin); joins || !s.guests || s.next(2) == 0 {
		return c
	}
	holds := s.table.Snapshot().Holds()
	a := Acquire{Owner: s.owner(), ID: RequestID{byte(1 + s.next(8))}, Locks: s.locks(), Choice: Choice(s.next(2)), Block: s.next(4) != 0, Process: s.process(), Autounlock: true}
	a.Extras = Extras{Notice: 40, Failover: Millis(s.next(2) * 100), Record: true, Terms: &Terms{}}
	a.Limit = Millis(s.next(4) / 3 * 900)
	if len(holds) == 0 || s.next(4) == 0 {
		a.Guests, a.Terms.Pass.Seal, a.Mode = true, Seal{1}, Mode(s.next(3))
		if a.Mode == Slots {
			a.Slots, a.Terms.Take = 5, uint32(2+s.next(2))
		}
		return a
	}
	h := holds[s.next(len(holds))]
	if s.next(4) == 0 {
		return Release{Fence: h.Fence, Exit: Exited(3)}
	}
	a.Locks, a.Terms.Pass, a.Terms.Take = h.Locks[s.next(len(h.Locks)):], Pass{h.Fence, Seal{1}}, uint32(s.next(5)+1)/2
	if s.next(6) == 0 {
		a.Choice, a.Terms.Take, a.Amounts = All, 0, make([]Amount, len(a.Locks))
		a.Amounts[0].Take = 1
	}
	if !h.Details().Pass.Reserves() || s.next(4) == 0 {
		a.Terms.Pass.Seal, a.Inside = Seal{}, []Outer{{h.Fence, h.ID}}
	}
	return a
}

func (t *twin) checkPass(a Acquire) Result {
	if a.Terms.Pass.Seal != (Seal{}) {
		return t.reserve(a.Terms.Pass, a.Locks)
	}
	h := t.hold(a.parent())
	if h == nil || h.Ending != nil || h.Notice == 0 || h.Resumed != nil || h.ID == (RequestID{}) || !slices.Contains(a.Inside, Outer{h.Fence, h.ID}) {
		return Result{Code: NotHeld}
	}
	return Result{}
}

func (t *twin) admitGuest(ask Ask, a Acquire) Result {
	if t.drained(a.Process) && !a.Terms.Pass.inner() {
		return Result{Code: Refused}
	}
	parent := *t.hold(a.parent())
	if a.Terms.Take > 0 && slices.ContainsFunc(a.Locks, func(name string) bool { return len(t.stock(a, name)) > 0 }) {
		a.Mode = Slots
	}
	r := Result{Code: Queued, Owner: t.busy(a.Locks)}
	if a.divides() {
		r.Owner = parent.Owner
	}
	for i, w := range t.waits {
		if w.Request.Owner != a.Owner || w.Request.ID != a.ID || !meet(w.Request.Locks, a.Locks) {
			continue
		}
		if !a.Block || !sameRequest(w.Request, a) {
			return Result{Code: Refused}
		}
		if w.Ask != ask {
			t.supersede(w.Ask, waitEvent(w))
		}
		t.waits[i].Ask, t.waits[i].Request, r.Ticket = ask, a, w.Ticket
		t.event(EventRenewed, waitEvent(t.waits[i]))
		return r
	}
	w := Wait{Ticket: t.ticket + 1, Ask: ask, Since: t.now, Missed: t.missed, Request: a, Asked: Moment{t.now, t.unix}}
	locks, d := a.Locks, parent.Details()
	if a.divides() {
		if t.unfit(a) {
			return Result{Code: Refused}
		}
		locks, d = t.readyPart(w)
	}
	switch {
	case locks != nil:
		t.grant(w, locks, false, d)
		r.Code, r.Fence, r.Locks, r.Slots, r.Takes = Granted, t.fence, locks, d.Numbers, d.Takes
	case !a.Block:
		r.Code = Busy
	default:
		t.ticket++
		t.waits, r.Ticket = append(t.waits, w), w.Ticket
		t.event(EventQueued, waitEvent(w))
		for _, o := range t.waits {
			if o.Request.parent() == parent.Fence && queueOrder(o, w) <= 0 {
				r.Place++
			}
		}
	}
	return r
}

// stock returns the slots that a request's parent has.
func (t *twin) stock(a Acquire, name string) (numbers []uint32) {
	if parent := t.hold(a.parent()); len(parent.slotsIn(name)) > 0 {
		return slices.Clone(parent.slotsIn(name))
	}
	for n := range t.stored(name) {
		numbers = append(numbers, n)
	}
	return numbers
}

// within reports whether a hold is the outer one, or runs under it.
func (t *twin) within(f, outer Fence) bool {
	return f != 0 && (f == outer || t.within(t.hold(f).Under(), outer))
}

func (t *twin) readyPart(w Wait) (locks []string, d Detail) {
	a := w.Request
	absent := func(w Wait) bool {
		node, _ := t.find(w.Ask.Node)
		return node.Away || t.drained(w.Request.Process) && !w.Request.Terms.Pass.inner()
	}
	d.Reason = t.hold(a.parent()).Details().Reason
	for _, name := range a.Locks {
		free, ok := t.stock(a, name), !absent(w) && len(locks) < wantedNames(a)
		for _, o := range t.waits {
			ok = ok && (o.Request.parent() != a.parent() || queueOrder(o, w) >= 0 || absent(o) || !slices.Contains(o.Request.Locks, name))
		}
		for _, h := range t.holds {
			if h.Details().Part && slices.Contains(h.Locks, name) && !t.within(a.parent(), h.Fence) {
				ok = ok && a.ShareOf(name).Take > 0 && len(h.slotsIn(name)) > 0
				free = slices.DeleteFunc(free, func(n uint32) bool { return slices.Contains(h.slotsIn(name), n) })
			}
		}
		parent := t.hold(a.parent())
		if n := cmp.Or(a.ShareOf(name).Take, uint32(len(parent.slotsIn(name)))); ok && len(free) >= int(n) {
			locks, d.Numbers, d.Takes = append(locks, name), append(d.Numbers, free[:n]...), append(d.Takes, n)
			d.Amounts = append(d.Amounts, Amount{Take: min(n, parent.ShareOf(name).Take), Count: parent.ShareOf(name).Count})
		}
	}
	if !slices.ContainsFunc(d.Amounts, func(a Amount) bool { return a.Take > 0 }) {
		d.Amounts = nil
	}
	if d.Numbers == nil {
		d.Takes = nil
	}
	if len(locks) < wantedNames(a) {
		return nil, d
	}
	return locks, d
}

func (t *twin) settleParts() {
	for _, w := range t.queue() {
		if w.Request.parent() == 0 {
			continue
		}
		if parent := t.hold(w.Request.parent()); parent == nil || parent.Ending != nil || parent.Suspended != nil {
			t.leave(w, EventWithdrawn, CauseUnreserved)
		} else if locks, d := t.readyPart(w); locks != nil {
			t.waits = slices.DeleteFunc(t.waits, func(o Wait) bool { return o.Ticket == w.Ticket })
			t.grant(w, locks, true, d)
		}
	}
}

func (t *twin) guests(f Fence, inner bool) []Hold {
	return slices.DeleteFunc(slices.Clone(t.holds), func(g Hold) bool { return g.Under() != f || g.Detail.Pass.inner() != inner })
}

func (t *twin) awaitGuests(h Hold, cause Cause, by string, exit Exit) bool {
	for _, g := range t.guests(h.Fence, true) {
		t.drop(g, guestCause(cause), by)
	}
	if len(t.guests(h.Fence, false)) == 0 {
		return false
	}
	if cause == CauseOrder && !h.Detail.Guests {
		cause = CauseUnreserved
	}
	t.giveNotice(h, cause, by)
	t.dropHolder(t.hold(h.Fence), exit)
	return true
}

func (t *twin) dropHolder(h *Hold, exit Exit) {
	d := *h.Detail
	if d.Reserved {
		return
	}
	if h.Ask != (Ask{}) {
		t.supersede(h.Ask, holdEvent(*h))
	}
	h.detach()
	d.ReturnBy = 0
	d.Reserved, d.Exit, h.Detail = true, exit, &d
	if !d.Guests {
		h.Process = Process{}
	}
	t.event(EventRenewed, holdEvent(*h))
}

// take is ready for a request that gets its locks now. Forfeit parents in its way begin to end first.
func (t *twin) take(w Wait) []string {
	locks := t.ready(w)
	for _, name := range locks {
		for _, h := range t.holds {
			if h.Contact == ContactForfeit && slices.Contains(h.Locks, name) && len(t.guests(h.Fence, false)) > 0 && !t.room(w.Request, name) {
				t.drop(h, CauseFailover, "")
				return t.take(w)
			}
		}
	}
	return locks
}
