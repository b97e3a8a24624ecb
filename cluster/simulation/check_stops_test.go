package simulation

import (
	"cmp"
	"slices"
	"time"

	"github.com/lockerd/lockerd/fsm"
)

// This file follows the operator's drains, stopped slots and caps, each with its times. They concern
// only the first of two locks. Everything here needs f.mu.

// siteHistory has what concerns no single host.
type siteHistory struct {
	outage timeline
	pools  map[string]*poolHistory
}

type poolHistory struct {
	stopped [fateSlots]timeline // by slot
	capped  [fateSlots]timeline // by cap; 0 means none
	fair    timeline
	inOrder timeline // the reverse of fair
}

func (s *siteHistory) pool(name string) *poolHistory {
	if s.pools == nil {
		s.pools = make(map[string]*poolHistory)
	}
	if s.pools[name] == nil {
		s.pools[name] = new(poolHistory)
		s.pools[name].capped[0] = timeline{periods: []period{{}}, isSo: true}
		s.pools[name].inOrder = timeline{periods: []period{{}}, isSo: true}
	}
	return s.pools[name]
}

// noteStops is called after each entry.
func (f *fates) noteStops(m *fsm.Machine) {
	pauses := m.Pauses()
	for _, h := range f.hosts {
		h.drained.add(len(pauses.Covering(nil, h.name)) > 0)
	}
	for _, p := range pauses {
		if p.Scope == fsm.ScopeSlot {
			f.pool(p.Name)
		}
	}
	for _, p := range m.Pools() {
		f.pool(p.Lock)
	}
	for name, pool := range f.pools {
		pool.fair.add(m.Pools().Of(name).Fair)
		pool.inOrder.add(!m.Pools().Of(name).Fair)
		for n := range uint32(fateSlots) {
			pool.stopped[n].add(slices.ContainsFunc(pauses.OfSlots(name), func(p fsm.Paused) bool { return p.Slot == n }))
			pool.capped[n].add(m.Pools().PerUser(name) == n)
		}
	}
}

// stoppedSlots returns the slots of the job's pool that were stopped at some moment of a span.
func (j *fateJob) stoppedSlots(from, to time.Time) (slots []uint32) {
	pool := j.host.pool(j.lock)
	for n := range uint32(fateSlots) {
		if pool.stopped[n].wasSo(from, to) {
			slots = append(slots, n)
		}
	}
	return slots
}

// lacksSlots reports whether stopped slots have left the request too few at some moment of a span, even in an idle pool.
func (j *fateJob) lacksSlots(from, to time.Time) bool {
	return !j.fits(j.loadsWithStops(nil, from, to))
}

// hasHadPoolLimit reports whether a cap or a stopped slot limited the job's pool at any moment after since.
func (j *fateJob) hasHadPoolLimit(since time.Time) bool {
	return j.lowestCap(since) < fateSlots || len(j.stoppedSlots(since, time.Now())) > 0
}

// lowestCap returns the strictest cap of the job's pool since some time, or the size of the pool.
func (j *fateJob) lowestCap(since time.Time) int {
	pool := j.host.pool(j.lock)
	for n := 1; n < fateSlots; n++ {
		if pool.capped[n].wasSo(since, time.Now()) {
			return n
		}
	}
	return fateSlots
}

// highestCap returns the laxest cap at this instant. A grant may have come before a new cap in the same entry.
func (j *fateJob) highestCap() (limit int) {
	pool, now := j.host.pool(j.lock), time.Now()
	for n := range fateSlots {
		if pool.capped[n].wasSo(now, now) {
			limit = max(limit, cmp.Or(n, fateSlots))
		}
	}
	return limit
}

// slotsOfUser counts what some holds take from the cap of the job's user.
func (j *fateJob) slotsOfUser(holds []*holdFate) (slots int) {
	for _, h := range holds {
		if h.job.user() == j.user() && h.job.lender() == nil && slices.Contains(h.Locks, j.lock) {
			slots += int(h.job.request.Take)
		}
	}
	return slots
}

// isAtCap reports whether the cap keeps the job from getting slots of its first lock beside some holds.
func (j *fateJob) isAtCap(holds []*holdFate) bool {
	limit := j.lowestCap(time.Now())
	return j.lender() == nil && limit < fateSlots && j.slotsOfUser(holds)+int(j.request.Take) > limit
}
