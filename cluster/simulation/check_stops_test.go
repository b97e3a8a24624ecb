package simulation

import (
	"cmp"
	"slices"
	"time"

	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
)

// This file follows the operator's drains, pauses, stopped slots and limits, each with its times. The last two concern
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
	stored  timeline // it has a stored count
	paused  timeline
	maxHold map[time.Duration]*timeline // by limit

	elsewhere [fateSlots + 1]timeline // by the number of slots in use elsewhere
}

func (s *siteHistory) pool(name string) *poolHistory {
	if s.pools == nil {
		s.pools = make(map[string]*poolHistory)
	}
	if s.pools[name] == nil {
		s.pools[name] = &poolHistory{maxHold: map[time.Duration]*timeline{}}
		s.pools[name].capped[0] = timeline{periods: []period{{}}, isSo: true}
		s.pools[name].elsewhere[0] = timeline{periods: []period{{}}, isSo: true}
		s.pools[name].inOrder = timeline{periods: []period{{}}, isSo: true}
	}
	return s.pools[name]
}

// noteLimits reads the commands, because the table lacks a limit that a later command of the same entry has replaced.
// Such a limit has still refused the waiters that exceed it.
func (f *fates) noteLimits(e schema.Entry, o schema.Outcome) {
	for i, p := range e.Proposals {
		if o.Results[i].Code != schema.Done {
			continue
		}
		switch c := p.Command.(type) {
		case schema.SetSlots:
			f.pool(c.Lock).store(c)
		case schema.NoteElsewhere:
			f.pool(c.Lock).noteElsewhere(c.Slots)
		case schema.Unpause:
			f.noteResume(c)
		}
	}
}

// noteResume ends the periods of a stop. If a later command of the same entry stops the grants again, noteStops begins new ones.
func (f *fates) noteResume(c schema.Unpause) {
	ended := schema.Pauses{{Pause: schema.Pause{Scope: c.Scope, Name: c.Name}}}
	for _, h := range f.hosts {
		if len(ended.Covering(nil, h.name)) > 0 {
			h.drained.add(false)
		}
	}
	for name, pool := range f.pools {
		if len(ended.Covering([]string{name}, "")) > 0 {
			pool.paused.add(false)
		}
	}
}

func (pool *poolHistory) noteElsewhere(slots uint32) {
	for n := range pool.elsewhere {
		pool.elsewhere[n].add(n == int(slots))
	}
}

// usedElsewhere returns the lowest and the highest report that applied to the job's pool in a span. None concerns a guest.
func (j *fateJob) usedElsewhere(from, to time.Time) (least, most int) {
	if j.lender() != nil {
		return 0, 0
	}
	pool := j.host.pool(j.lock)
	least = fateSlots
	for n := range pool.elsewhere {
		if pool.elsewhere[n].wasSo(from, to) {
			least, most = min(least, n), n
		}
	}
	return min(least, most), most
}

// isDrained reports whether a drain holds the job back now.
func (j *fateJob) isDrained() bool { return j.host.drained.isSo && !j.spared.isSo }

func (pool *poolHistory) store(c schema.SetSlots) {
	if limit := time.Duration(c.MaxHold) * time.Millisecond; limit > 0 && pool.maxHold[limit] == nil {
		pool.maxHold[limit] = new(timeline)
	}
	for limit, history := range pool.maxHold {
		history.add(c.MaxHold == millis(limit))
	}
	if c.Count == 0 {
		pool.noteElsewhere(0)
	}
	pool.stored.add(c.Count > 0)
	pool.fair.add(c.Fair)
	pool.inOrder.add(!c.Fair)
	for n := range uint32(fateSlots) {
		pool.capped[n].add(c.PerUser == n)
	}
}

// noteStops is called after each entry.
func (f *fates) noteStops(m *fsm.Machine) {
	pauses := m.Pauses()
	for _, h := range f.hosts {
		h.drained.add(len(pauses.Covering(nil, h.name)) > 0)
	}
	for _, j := range f.allJobs {
		if job := j.enclosingHold(); job.job != nil {
			h := m.Hold(job.Fence)
			runsBeside := h != nil && h.Suspended == nil && !h.IsReserved() && h.Process.Host == j.host.name
			j.spared.add(runsBeside)
		}
	}
	for _, p := range pauses {
		if p.Scope != schema.ScopeHost {
			f.pool(p.Name)
		}
		if p.Scope == schema.ScopePrefix {
			for _, j := range f.jobs {
				for _, lock := range j.locks() {
					f.pool(lock)
				}
			}
		}
	}
	for name, pool := range f.pools {
		pool.paused.add(len(pauses.Covering([]string{name}, "")) > 0)
		for n := range uint32(fateSlots) {
			pool.stopped[n].add(slices.ContainsFunc(pauses.OfSlots(name), func(p schema.Paused) bool { return p.Slot == n }))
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

// lacksSlots reports whether stopped slots and use elsewhere have left the request too few at some moment of a span, even in an idle pool.
func (j *fateJob) lacksSlots(from, to time.Time) bool {
	return !j.fits(j.loadsWithStops(nil, from, to))
}

// hasHadPoolLimit reports whether a cap, a pause, a stopped slot or use elsewhere limited the job's pool at any moment after since.
func (j *fateJob) hasHadPoolLimit(since time.Time) bool {
	_, elsewhere := j.usedElsewhere(since, time.Now())
	return elsewhere > 0 || j.lowestCap(since) < fateSlots || len(j.stoppedSlots(since, time.Now())) > 0 || j.wasPaused(since, time.Now())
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

// wasPaused reports whether one of the job's locks was paused at some moment of a span.
func (j *fateJob) wasPaused(from, to time.Time) bool {
	return slices.ContainsFunc(j.locks(), func(lock string) bool { return j.isPausedIn(lock, from, to) })
}

// isPausedIn is false for a guest, whose parent has the lock already.
func (j *fateJob) isPausedIn(lock string, from, to time.Time) bool {
	return j.lender() == nil && j.host.pool(lock).paused.wasSo(from, to)
}

// exceedsMaxHold reports whether the job asks for more time than a --max-hold whose history meets a condition.
func (j *fateJob) exceedsMaxHold(applies func(*timeline) bool) bool {
	for limit, history := range j.host.pool(j.lock).maxHold {
		isLonger := !j.has("hold") || j.request.HoldLimit > limit
		if isLonger && j.lender() == nil && applies(history) {
			return true
		}
	}
	return false
}

// judgeGrant checks a new hold against the operator's stops, and against the counts of its pool.
func (f *fates) judgeGrant(h *holdFate) {
	j, lately := h.job, time.Now().Add(-time.Nanosecond) // a stop may follow the grant in one entry
	isPaused := func(lock string) bool { return f.pool(lock).paused.hasBeenSo(lately) }
	isOlderThanCall := func(l *timeline) bool {
		return l.hasBeenSo(j.task.asked.Add(-time.Second - time.Since(j.task.asked)/9))
	}
	hasOwnCount := j.takesSlots() && !f.pool(j.lock).stored.wasSo(lately, time.Now())
	earlierHolds := slices.DeleteFunc(j.obstacles(), func(other *holdFate) bool { return other.Fence > h.Fence })
	beside := loadOf(j.lock, earlierHolds)
	beside.stopped, _ = j.usedElsewhere(lately, time.Now())
	isDrained := j.host.drained.hasBeenSo(lately)
	isSpared := isDrained && j.spared.wasSo(lately, time.Now())
	if isSpared {
		f.reached[sparedStep] = true
	}
	switch {
	case j.lender() != nil:
	case slices.ContainsFunc(h.Locks, isPaused), isDrained && !isSpared:
		f.fail(j.lock, "OVERTAKEN: %s gets its lock, although an operator has stopped its grants", j)
	case j.moved: // it has had its slots before
	case j.exceedsMaxHold(isOlderThanCall):
		f.fail(j.lock, "OVERTAKEN: %s gets its lock for longer than its pool allows", j)
	case hasOwnCount && !j.fitsIn(h.Locks[0], loadOf(h.Locks[0], earlierHolds)):
		f.fail(j.lock, "TWO JOBS: %s gets a slot beyond the smallest count of its pool", j)
	case beside.stopped > 0 && slices.Contains(h.Locks, j.lock) && !j.fitsIn(j.lock, beside):
		f.fail(j.lock, "TWO JOBS: %s gets a slot that is in use elsewhere", j)
	}
}
