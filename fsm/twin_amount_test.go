package fsm

import (
	"cmp"
	"slices"

	"github.com/lockerd/lockerd/fsm/schema"
)

// addAmounts gives many requests amounts by name, and makes the commands of FormatAmounts.
func (s *script) addAmounts(c schema.Command) schema.Command {
	if !s.amounts {
		return c
	}
	switch a := c.(type) {
	case schema.Acquire:
		if t := a.Wants(); t.Ticket.Fence != 0 || s.next(6) == 0 {
			return a
		}
		a.Choice, a.Mode, a.Slots, a.Once, a.Retry, a.Age = schema.All, a.Mode%schema.Slots, 0, 0, false, 0
		a.Terms = &schema.Terms{Ticket: a.Wants().Ticket}
		for _, name := range a.Locks {
			amount := schema.Amount{Take: uint32(1 + s.next(2)), Count: uint32(4 + s.next(8))}
			if name == "a" || s.next(16) == 0 {
				amount = schema.Amount{}
			}
			a.Amounts = append(a.Amounts, amount)
		}
		return a
	case schema.Withdraw:
		if s.table.format >= schema.FormatSynced && s.next(3) == 0 {
			for _, h := range s.table.Snapshot().Holds() {
				if h.GoneAt() != 0 && s.next(2) == 0 {
					return schema.Synced{Fence: h.Fence, GoneAt: h.GoneAt(), User: h.UserName(), Boot: h.Process.Boot}
				}
			}
			return schema.NoteGone{Ask: a.Ask, Grace: schema.Millis(s.next(4) * 100)}
		}
		if s.next(2) == 0 {
			return schema.HangUp{Ask: a.Ask, Grace: schema.Millis(s.next(4) * 100)}
		}
	case schema.Reserve:
		return schema.Extend{Ticket: a.Ticket, For: schema.Millis(s.next(4) * 100)}
	case schema.NodeJoin, schema.Renew:
		if s.next(2) == 0 {
			return schema.Cancel{QueueNumbers: []schema.QueueNumber{s.table.queueNumber, schema.QueueNumber(s.next(20))}, By: "root"}
		}
	}
	return c
}

// narrowed returns the request that a would be if it named only one of its locks.
func narrowed(a schema.Acquire, name string) schema.Acquire {
	if i := slices.Index(a.Locks, name); a.Amounts != nil && a.Amounts[i].Take > 0 {
		a.Mode, a.Slots, a.Terms = schema.Slots, a.Amounts[i].Count, &schema.Terms{Take: a.Amounts[i].Take}
	}
	return a
}

// asHold returns the hold that a waiter would have of one lock.
func asHold(w schema.Wait, name string) schema.Hold {
	a := narrowed(w.Request, name)
	return schema.Hold{Locks: []string{name}, Mode: a.Mode, Slots: a.Slots, Detail: &schema.Detail{Numbers: make([]uint32, a.Wants().Take)}}
}

// passes reports whether w would get its slots of a lock if all earlier waiters had theirs.
func (t *twin) passes(w schema.Wait, name string) bool {
	others := slices.DeleteFunc(slices.Clone(t.holds), func(h schema.Hold) bool { return !slices.Contains(h.Locks, name) || h.Under() != 0 })
	count := uint32(0) // the smallest among the standbys
	for _, o := range t.waits {
		if queueOrder(o, w) < 0 && !t.away(o) && t.competes(o, name) {
			h := asHold(o, name)
			if t.standsBy(o.Request, name) {
				count = smaller(count, h.Slots)
				continue
			}
			others = append(others, h)
		}
	}
	a := narrowed(w.Request, name)
	if a.Mode == schema.Slots {
		a.Slots = smaller(a.Slots, count)
	}
	a.Amounts = nil
	if t.standsBy(w.Request, name) { // it needs no slot beside the others, so they must just fit themselves
		used := uint32(0)
		for _, h := range others {
			share := h.ShareOf(name)
			if share.Mode != schema.Slots {
				return false
			}
			used, a.Slots = used+share.Take, smaller(a.Slots, share.Count)
		}
		limit := cmp.Or(t.stored(name), a.Slots)
		return !t.pausedForSteps(name) && used+t.idleStops(name, limit, others) <= limit
	}
	return t.format >= 7 && !t.pausedForSteps(name) && a.Mode == schema.Slots && t.fits(a, name, others...)
}

// standsBy reports whether a request waits for a whole lock whose holder has enough slots of the pool for it.
func (t *twin) standsBy(a schema.Acquire, pool string) bool {
	if t.format < 9 || a.Amounts == nil || a.Parent() != 0 || !slices.Contains(a.Locks, pool) || narrowed(a, pool).Mode != schema.Slots {
		return false
	}
	for _, h := range t.holds {
		for _, name := range h.Locks {
			whole := slices.Contains(a.Locks, name) && narrowed(a, name).Mode == schema.Exclusive && h.ShareOf(name).Mode == schema.Exclusive
			if whole && h.Under() == 0 && h.ShareOf(pool).Mode == schema.Slots && len(t.running(pool, h.SlotsIn(pool))) >= int(narrowed(a, pool).Terms.Take) {
				return true
			}
		}
	}
	return false
}

// mayPass reports whether the search for deadlocks counts the waiters ahead of w like holders.
func (t *twin) mayPass(w schema.Wait, name string) bool {
	return t.format >= 7 && narrowed(w.Request, name).Mode == schema.Slots && slices.ContainsFunc(t.waits, func(o schema.Wait) bool {
		return slices.Contains(o.Request.Locks, name) && wantedNames(o.Request) > 1 && narrowed(o.Request, name).Mode == schema.Slots
	})
}

// namedNumbers returns the numbers of a new hold that is not in slots mode.
func (t *twin) namedNumbers(a schema.Acquire, locks []string) schema.Detail {
	d := schema.Detail{Amounts: a.Amounts}
	for _, name := range locks {
		one := narrowed(a, name)
		n := map[schema.Mode]uint32{schema.Slots: one.Wants().Take, schema.Exclusive: t.stored(name)}[one.Mode]
		d.Numbers, d.Takes = append(d.Numbers, t.freeNumbers([]string{name}, n)...), append(d.Takes, n)
	}
	if d.Numbers == nil {
		return schema.Detail{}
	}
	return d
}

// behind reports whether the owner of a Busy result only waits.
func (t *twin) behind(a schema.Acquire, owner string) bool {
	for _, name := range a.Locks {
		if slices.ContainsFunc(t.holds, func(h schema.Hold) bool { return slices.Contains(h.Locks, name) }) {
			return false
		}
		if meet(t.queuedLocks(), t.contestNames(0, []string{name})) {
			return t.format >= 7 && !a.Block && owner == t.busy(a.Locks)
		}
	}
	return false
}

func (t *twin) amountCommand(c schema.Command) (r schema.Result) {
	if t.format < 7 {
		return schema.Result{Code: schema.Refused}
	}
	switch c := c.(type) {
	case schema.Cancel:
		for _, queueNumber := range c.QueueNumbers {
			if i := slices.IndexFunc(t.waits, func(w schema.Wait) bool { return w.QueueNumber == queueNumber }); i >= 0 {
				w := t.waits[i]
				t.leave(w, schema.EventWithdrawn, schema.CauseCancelled)
				t.events[len(t.events)-1].By, t.cancelled[claimant{w.Request.Owner, w.Request.ID}] = c.By, c.By
				r.QueueNumbers = append(r.QueueNumbers, queueNumber)
			}
		}
		t.settle()
	case schema.Extend:
		r = t.reserve(c.Ticket, nil)
		if h := t.hold(c.Ticket.Fence); r.Code == schema.Done && (h.Detail.Guests || t.tooLong(h.Locks, t.now+c.For-h.Granted, 0, h.Limit)) {
			return schema.Result{Code: schema.Refused}
		} else if r.Code == schema.Done {
			h.Limit = t.now + c.For - h.Granted
			t.event(schema.EventRenewed, holdEvent(*h))
		}
	}
	return r
}
