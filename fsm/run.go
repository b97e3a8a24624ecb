package fsm

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/lockerd/lockerd/fsm/internal/wire"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/rules/share"
)

// ago returns the time of the present entry minus span, on both clocks.
func (t entryTime) ago(span schema.Millis) schema.Moment {
	return schema.Moment{Table: t.now - min(t.now, span), Unix: t.unix - min(t.unix, span)}
}

func exitSucceeded(e schema.Exit) bool { return e == schema.ExitSuccess || e.Accepted() }

// start returns the Start of a run that is granted now. If the request was queued, w is its waiter.
func (m *Machine) start(a *schema.Acquire, w *schema.Wait) *schema.Start {
	s := &schema.Start{At: m.ago(0), Once: a.Once != 0}
	if s.Once && m.format >= schema.FormatQueues {
		if s.Late = a.Age; w != nil {
			s.Late = w.Asked.Until(s.At)
		}
	}
	return s
}

// covers reports whether a run is recent enough to skip a request: see Runs in the package comment.
func (k *runClerk) covers(run *schema.Start, asked schema.Moment, window schema.Millis) bool {
	if k.format >= schema.FormatQueues {
		slack := min(window/10, schema.MaxSlack)
		window -= slack + min(run.Late, window/2-slack)
	}
	return run.At.Until(asked) < window
}

// confirm returns the Start that a hold has after a Renew. If the run has Once, and has lasted for
// SureAfter, the result has Sure set. Otherwise confirm returns its argument unchanged.
func (m *Machine) confirm(run *schema.Start) *schema.Start {
	if run == nil || !run.Once || run.Sure || m.now-run.At.Table < schema.SureAfter {
		return run
	}
	return &schema.Start{At: run.At, Once: true, Sure: true, Late: run.Late}
}

// history contains the last runs of a lock. It is never changed, so snapshots share it. If the lock
// was requested with Once, window is not 0, and the history is called a schedule.
type history struct {
	name   string
	runs   []*schema.Run // sorted by the time when they ended
	window schema.Millis // the longest Once that a request for this lock has had
	user   string        // the schedule counts for this user's share; empty without a SetMemory

	// last is the latest run with Once, and good is the latest run with Once that succeeded. They
	// have fields of their own, because later runs may push them out of the list, which keeps MaxRuns.
	last, good *schema.Run
	periods    periods       // zero before formatPeriods
	excused    schema.Millis // a Dismiss has made the schedule's time count from this Unix time, or has set UntilNextRun

	// These fields are zero before FormatOnceJobs.
	unnamed onceRuns  // of the runs without a JobName, which count for every job
	jobs    []onceJob // in the order of their first requests

	established bool // other names cannot push this schedule out; last is not nil
}

// histories are the histories of all locks.
type histories struct {
	byName    map[string]*history
	users     share.Counts  // of the schedules, by their weights
	further   int           // what the weights add to the number of schedules
	nextSweep schema.Millis // see sweepEvery
}

// Runs returns the last runs of a lock that have ended, the latest one last. The caller must not
// change the list.
func (m *Machine) Runs(name string) []*schema.Run { return m.histories.of(name) }

// of returns the last runs of a lock that have ended, the latest one last. The caller must not change the list.
func (hs *histories) of(name string) []*schema.Run { return hs.get(name).runs }

// windowOf returns the longest Once that a request for a lock has had, or 0 if the lock has no schedule.
func (hs *histories) windowOf(name string) schema.Millis { return hs.get(name).window }

// countsAgree reports whether the counts of the users' schedules are right. It visits all histories.
func (hs *histories) countsAgree() bool {
	var counted share.Counts
	for _, h := range hs.unsorted() {
		if h.window != 0 {
			counted.Add(h.user, h.weight())
		}
	}
	return hs.users.Equal(&counted)
}

// countRuns returns the number of runs that a snapshot stores for the history.
func (h *history) countRuns() int {
	n := len(h.runs)
	for _, run := range h.runsWithOnce() {
		if run != nil {
			n++
		}
	}
	return n
}

// newHistories returns a book without runs.
func newHistories() histories { return histories{byName: make(map[string]*history)} }

// A noted function is called as soon as a lock's history has a new or changed run. It may read the book.
type noted func(lock string, run *schema.Run)

// runsTable is what a clerk asks the lock table. The calls change nothing.
type runsTable interface {
	// IsInUse reports whether a lock has a holder or a waiter.
	IsInUse(lock string) bool
	// OnceClaims returns the first holder of a lock, or nil, and its waiters with Once. The clerk keeps none of them.
	OnceClaims(lock string) (*schema.Hold, []*schema.Wait)
}

// A runClerk applies the rules of runs and schedules to a book. It is valid for one command, or one query.
type runClerk struct {
	entryTime
	histories *histories
	results   *results
	table     runsTable
}

// at returns a clerk. It only reads the results, in which a job's runs without Once may serve its schedule.
func (hs *histories) at(now entryTime, results *results, table runsTable) *runClerk {
	return &runClerk{now, hs, results, table}
}

func (m *Machine) runClerk() *runClerk {
	return m.histories.at(m.entryTime(), &m.results, tableForRuns{m})
}

// tableForRuns connects the histories with the queues.
type tableForRuns struct{ *Machine }

func (m tableForRuns) IsInUse(lock string) bool { return m.locks.get(lock) != nil }

func (m tableForRuns) OnceClaims(lock string) (holder *schema.Hold, waiters []*schema.Wait) {
	l := m.locks.get(lock)
	if l == nil {
		return nil, nil
	}
	if l.holders.head != nil {
		holder = l.holders.head.claim.hold
	}
	if l.once != nil {
		for s := l.once.first(); s != nil; s = l.once.after(s.claim.wait.Rank()) {
			waiters = append(waiters, s.claim.wait)
		}
	}
	return holder, waiters
}

// runNoted ends the waiters that the run skips. The command must call grantWaiters.
func (m *Machine) runNoted(lock string, run *schema.Run) {
	m.recheckPrecedence(lock)
	if run.Once {
		m.skipWaiters(lock)
	}
}

// get returns a copy of a lock's history, which may be empty.
func (hs *histories) get(name string) history {
	if h := hs.byName[name]; h != nil {
		return *h
	}
	return history{name: name}
}

func (hs *histories) put(h history) {
	old := hs.get(h.name)
	if added := h.weight() - old.weight(); added != 0 {
		hs.users.Add(h.user, added)
	}
	hs.further += max(len(h.jobs), 1) - max(len(old.jobs), 1)
	hs.byName[h.name] = &h
}

// unscheduled returns the number of histories that are no schedules.
func (hs *histories) unscheduled() int { return len(hs.byName) - hs.schedules() + hs.further }

// unsorted returns the histories in no order.
func (hs *histories) unsorted() []*history {
	list := make([]*history, 0, len(hs.byName))
	for _, h := range hs.byName {
		list = append(list, h)
	}
	return list
}

// trim forgets the histories whose last runs are oldest, if there are too many. It forgets a
// quarter at a time, so that it rarely has to sort. It keeps all schedules, and those with an unfinished run longest.
func (hs *histories) trim(format uint64) {
	if hs.unscheduled() <= schema.MaxHistories {
		return
	}
	list := slices.DeleteFunc(hs.unsorted(), func(h *history) bool { return h.window != 0 })
	slices.SortFunc(list, func(a, b *history) int {
		return cmp.Or(cmp.Compare(a.runs[len(a.runs)-1].Fence, b.runs[len(b.runs)-1].Fence), cmp.Compare(a.name, b.name))
	})
	if format >= schema.FormatSequels {
		isOpen := func(h *history) bool { return slices.ContainsFunc(h.runs, (*schema.Run).Unfinished) }
		open := slices.DeleteFunc(slices.Clone(list), func(h *history) bool { return !isOpen(h) })
		list = append(slices.DeleteFunc(list, isOpen), open...)
	}
	for _, h := range list[:len(list)/4] {
		delete(hs.byName, h.name)
	}
}

// closedFor reports whether a schedule's window has passed at least span ago.
func (h *history) closedFor(span schema.Millis, now schema.Moment) bool {
	if h.last == nil {
		return true
	}
	age := h.last.At.Until(now)
	return age >= h.window && age-h.window >= span
}

// mayForget reports whether a schedule may make room for a new one.
func (k *runClerk) mayForget(h *history, now schema.Moment) bool {
	idle := !k.table.IsInUse(h.name) && h.closedFor(0, now)
	return idle && (!h.established || h.closedFor(schema.KeepEstablished, now))
}

// establish gives the free places for established schedules to those with the most runs, and among
// these to the oldest. It also updates all, which lists all histories.
func (k *runClerk) establish(all []*history) {
	if k.format < schema.FormatQueues {
		return
	}
	taken, now := 0, k.ago(0)
	for _, h := range all {
		if h.established && !k.mayForget(h, now) {
			taken++
		}
	}
	unproven, proven := min(schema.MaxUnproven, k.scheduleBound()/8), min(schema.MaxEstablished, k.scheduleBound()/2)
	fits := func(h *history) bool { return taken < unproven || len(h.runs) > 1 && taken < proven }
	var candidates []int
	for i, h := range all {
		if !h.established && len(h.runs) > 0 && fits(h) && !h.closedFor(schema.KeepEstablished, now) {
			candidates = append(candidates, i)
		}
	}
	slices.SortFunc(candidates, func(i, j int) int {
		a, b := all[i], all[j]
		return cmp.Or(cmp.Compare(len(b.runs), len(a.runs)), cmp.Compare(a.runs[0].Fence, b.runs[0].Fence), cmp.Compare(a.name, b.name))
	})
	for _, i := range candidates {
		h := *all[i]
		if !fits(&h) {
			break
		}
		h.established, all[i] = true, &h
		k.histories.put(h)
		taken++
	}
}

// ranFor reports whether a request with Once must be skipped because of a run. If so, it also
// returns the answer. The parameter asked is the moment when the client began to ask.
func (m *Machine) ranFor(a *schema.Acquire, asked schema.Moment) (answer schema.Result, skip bool) {
	if a.Once == 0 {
		return schema.Result{}, false
	}
	if l := m.locks.get(a.Locks[0]); l != nil && l.holders.head != nil && !a.Retry {
		h := l.holders.head.claim.hold
		scheduled := h.Run != nil && h.Run.Once && m.runClerk().maySkip(h, a)
		countsAsStarted := scheduled && (h.Run.Sure || !a.Block) // a request that can wait awaits the proof
		if countsAsStarted && m.runClerk().covers(h.Run, asked, a.Once) {
			return schema.Result{Code: schema.Skipped, Owner: h.Owner}, true
		}
	}
	return m.runClerk().skips(a, asked)
}

// maySkip reports whether the run of a hold and a request may be the same job.
func (k *runClerk) maySkip(h *schema.Hold, a *schema.Acquire) bool {
	return mayBeSameJob(k.onceNameOfHold(h), k.onceNameOfRequest(a))
}

// skips reports whether an ended run skips a request with Once, whose client began to ask at the given moment.
// If so, it also returns the answer.
func (k *runClerk) skips(a *schema.Acquire, asked schema.Moment) (answer schema.Result, skip bool) {
	h := k.histories.get(a.Locks[0])
	run := k.runFor(&h, a)
	if run != nil && a.Turn > 1 && run.Owner == a.Owner && run.ID == a.ID && a.ID != (schema.RequestID{}) {
		// The run was an earlier grant to this same claimant. Since the client is retrying, it
		// never received that grant, and never started its command.
		return schema.Result{}, false
	}
	if run != nil && k.covers(&run.Start, asked, a.Once) {
		return schema.Result{Code: schema.Skipped, Owner: run.Owner, RunExit: k.runExit(run)}, true
	}
	return schema.Result{}, false
}

// skipWaiters ends the waiters of a lock that ranFor now skips. The caller must call grantWaiters.
func (m *Machine) skipWaiters(name string) {
	l := m.locks.get(name)
	if l == nil || l.once == nil {
		return
	}
	for s := l.once.first(); s != nil; s = l.once.after(s.claim.wait.Rank()) {
		w := s.claim.wait
		if answer, skip := m.ranFor(&w.Request, w.Asked); skip {
			m.endWait(m.waits.byKey.get(uint64(w.Ticket)), schema.EventWithdrawn, schema.CauseSkipped)
			e := &m.events[len(m.events)-1]
			e.By, e.RunExit = answer.Owner, answer.RunExit
		}
	}
}

// record remembers the run of a hold that has ended. The caller must call grantWaiters.
func (m *Machine) record(h *schema.Hold, cause schema.Cause, by string, exit schema.Exit) {
	if h.Detail != nil && h.Detail.Job.Resumes {
		m.recheckPrecedence(h.Locks...)
	}
	start, locks := schema.Start{At: h.Began}, h.Locks
	if h.Run != nil {
		start = *h.Run
	} else {
		locks = m.interruptedLocks(h)
	}
	if len(locks) == 0 || exit == schema.ExitNotRun {
		return
	}
	run := m.runClerk().addRun(h, start, locks, cause, by, exit, m.runNoted)
	m.advanceSaved(h, run)
	m.histories.trim(m.format)
}

// addRun adds the run of an ended hold to the histories of some of its locks, and returns it. The caller must call trim.
func (k *runClerk) addRun(h *schema.Hold, start schema.Start, locks []string, cause schema.Cause, by string, exit schema.Exit, tell noted) *schema.Run {
	run := &schema.Run{Start: start, Fence: h.Fence, Owner: h.Owner, ID: h.ID, Host: h.Process.Host, Took: start.At.Until(k.ago(0)), Cause: cause, Exit: exit}
	if k.format >= schema.FormatQueues {
		run.By = by
	}
	if k.format >= schema.FormatResults {
		run.User, run.Job = h.Details().User, h.Details().Job
	}
	run.Begun = k.format >= schema.FormatSequels && h.Details().CheckpointTurn != 0
	if k.format >= schema.FormatPrecedence {
		run.Checkpoint = h.Details().Checkpoint
	}
	if exit.Unstarted() {
		run.Start = schema.Start{At: run.At}
	}
	if run.Once {
		run.JobName = k.rememberedName(h)
	}
	for _, name := range locks {
		hist := k.histories.get(name)
		hist.runs = slices.Concat(hist.runs[max(0, len(hist.runs)-schema.MaxRuns+1):], []*schema.Run{run})
		if run.Once && hist.last != nil && k.format >= formatPeriods {
			hist.periods.note(k.timeBetween(hist.last.At, run.At))
		}
		if run.Once && hist.excused == schema.UntilNextRun {
			hist.excused = 0
		}
		k.noteRun(hist, run, tell)
	}
	return run
}

// recordLate adds the exit status to a run whose hold has ended before the release came. This
// happens often: the node reports that the command's process has ended before lockersh sends the
// release. A run has no job name, so isJudged says that the results have taken an exit without a status.
func (k *runClerk) recordLate(c schema.Release, isJudged bool, tell noted) {
	if _, known := c.Exit.Status(); !known && !isJudged {
		return
	}
	for _, name := range c.Locks {
		hist := k.histories.get(name)
		i := slices.IndexFunc(hist.runs, func(r *schema.Run) bool { return r.Fence == c.Fence && r.Owner == c.Owner })
		if i >= 0 && hist.runs[i].Exit.AwaitsStatus() {
			run := *hist.runs[i]
			run.Exit = c.Exit
			hist.runs = slices.Clone(hist.runs)
			hist.runs[i] = &run
			k.noteRun(hist, &run, tell)
		}
	}
}

// noteRun stores hist after run was added to it or changed. It updates last and good, and tells the table.
func (k *runClerk) noteRun(hist history, run *schema.Run, tell noted) {
	if run.Once {
		k.noteOnce(&hist, run)
	}
	k.histories.put(hist)
	tell(hist.name, run)
}

func (m *Machine) checkHistories() error { return m.runClerk().checkBook(m.fence) }

// checkBook verifies the invariant I21 of the histories by themselves. fence is the last one that was given out.
func (k *runClerk) checkBook(fence schema.Fence) error {
	hs, schedules, established := k.histories, 0, 0
	for _, h := range hs.unsorted() {
		schedules += int(h.weight())
		if h.established {
			if established++; established > schema.MaxEstablished || k.format < schema.FormatQueues {
				return fmt.Errorf("I21: the schedule of %s cannot be established", wire.Brief(h.name))
			}
		}
		needsSchedule := len(h.runs) == 0 || h.last != nil || h.good != nil || len(h.jobs) > 0
		lacksSchedule := needsSchedule && h.window == 0
		if schema.CheckName(h.name) != nil || len(h.runs) > schema.MaxRuns || len(h.jobs) > maxOnceJobs || lacksSchedule {
			return fmt.Errorf("I21: the history of %s is invalid", wire.Brief(h.name))
		}
		for _, r := range append(h.runsWithOnce(), h.runs...) {
			if r == nil {
				continue
			}
			neverGranted := r.Fence == 0 || r.Fence > fence || r.At.Table > k.now
			if neverGranted || r.Once && h.window == 0 {
				return fmt.Errorf("I21: a run of %s is in the future, or has no schedule", wire.Brief(h.name))
			}
		}
	}
	tooManySchedules := schedules > share.MaxSchedules || k.memory == 0 && schedules > schema.MaxSchedules
	if schedules != hs.schedules() || tooManySchedules || hs.unscheduled() > schema.MaxHistories {
		return fmt.Errorf("I21: there are %d histories, and %d of them are schedules", len(hs.byName), schedules)
	}
	return nil
}

// checkRuns verifies that the holds and the waiters agree with the histories.
func (m *Machine) checkRuns() error {
	hs := &m.histories
	for _, c := range m.holds.claims {
		h := c.hold
		if h.Run == nil {
			continue
		}
		lacksSchedule := h.Run.Once && (len(h.Locks) > 1 || hs.windowOf(h.Locks[0]) == 0)
		if h.Run.At.Table > m.now || lacksSchedule {
			return fmt.Errorf("I21: the run of fence %d is in the future, or has no schedule", h.Fence)
		}
	}
	for _, c := range m.waits.claims {
		w := c.wait
		if _, skip := m.ranFor(&w.Request, w.Asked); skip || w.Request.Once > hs.windowOf(w.Request.Locks[0]) {
			return fmt.Errorf("I21: ticket %d should have been skipped, or has no schedule", w.Ticket)
		}
	}
	return nil
}
