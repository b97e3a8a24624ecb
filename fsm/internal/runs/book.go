package runs

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/lockerd/lockerd/fsm/internal/wire"
	"github.com/lockerd/lockerd/fsm/jobs"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/rules/share"
)

func exitSucceeded(e schema.Exit) bool { return e == schema.ExitSuccess || e.Accepted() }

// Covers reports whether a run is recent enough to skip a request: see the package comment.
func (k *Txn) Covers(run *schema.Start, asked schema.Moment, window schema.Millis) bool {
	if k.Format >= schema.FormatQueues {
		return run.Covers(asked, window)
	}
	return run.At.Until(asked) < window
}

// History contains the last runs of a lock. It is never changed, so snapshots share it. If the lock
// was requested with Once, window is not 0, and the history is called a schedule.
type History struct {
	Lock   string
	Runs   []*schema.Run // sorted by the time when they ended
	window schema.Millis // the longest Once that a request for this lock has had
	User   string        // the schedule counts for this user's share; empty without a SetMemory

	// last is the latest run with Once, and good is the latest run with Once that succeeded. They
	// have fields of their own, because later runs may push them out of the list, which keeps MaxRuns.
	last, good *schema.Run
	periods    periods       // zero before FormatPeriods
	excused    schema.Millis // a Dismiss has made the schedule's time count from this Unix time, or has set UntilNextRun

	// These fields are zero before FormatOnceJobs.
	unnamed onceRuns  // of the runs without a JobName, which count for every job
	jobs    []onceJob // in the order of their first requests

	established bool // other names cannot push this schedule out; last is not nil
}

// A Book has the histories of all locks.
type Book struct {
	byName    map[string]*History
	users     share.Counts  // of the schedules, by their weights
	further   int           // what the weights add to the number of schedules
	NextSweep schema.Millis // see sweepEvery
}

// Of returns the last runs of a lock that have ended, the latest one last. The caller must not change the list.
func (hs *Book) Of(name string) []*schema.Run { return hs.get(name).Runs }

// WindowOf returns the longest Once that a request for a lock has had, or 0 if the lock has no schedule.
func (hs *Book) WindowOf(name string) schema.Millis { return hs.get(name).window }

// CountsAgree reports whether the counts of the users' schedules are right. It visits all histories.
func (hs *Book) CountsAgree() bool {
	var counted share.Counts
	for _, h := range hs.All() {
		if h.window != 0 {
			counted.Add(h.User, h.Weight())
		}
	}
	return hs.users.Equal(&counted)
}

// CountRuns returns the number of runs that a snapshot stores for the history.
func (h *History) CountRuns() int {
	n := len(h.Runs)
	for _, run := range h.runsWithOnce() {
		if run != nil {
			n++
		}
	}
	return n
}

// New returns a book without runs.
func New() Book { return Book{byName: make(map[string]*History)} }

// A Noted function is called as soon as a lock's history has a new or changed run. It may read the book.
type Noted func(lock string, run *schema.Run)

// Table is what a transaction asks the lock table. The calls change nothing.
type Table interface {
	// IsInUse reports whether a lock has a holder or a waiter.
	IsInUse(lock string) bool
	// OnceClaims returns the first holder of a lock, or nil, and its waiters with Once. The transaction keeps none of them.
	OnceClaims(lock string) (*schema.Hold, []*schema.Wait)
}

// A Txn applies the rules of runs and schedules to a book. It is valid for one command, or one query.
type Txn struct {
	jobs.Time
	histories *Book
	results   *jobs.Book
	table     Table
}

// At returns a transaction. It only reads the results, in which a job's runs without Once may serve its schedule.
func (hs *Book) At(now jobs.Time, results *jobs.Book, table Table) *Txn {
	return &Txn{now, hs, results, table}
}

// get returns a copy of a lock's history, which may be empty.
func (hs *Book) get(name string) History {
	if h := hs.byName[name]; h != nil {
		return *h
	}
	return History{Lock: name}
}

func (hs *Book) put(h History) {
	old := hs.get(h.Lock)
	if added := h.Weight() - old.Weight(); added != 0 {
		hs.users.Add(h.User, added)
	}
	hs.further += max(len(h.jobs), 1) - max(len(old.jobs), 1)
	hs.byName[h.Lock] = &h
}

// unscheduled returns the number of histories that are no schedules.
func (hs *Book) unscheduled() int { return len(hs.byName) - hs.schedules() + hs.further }

// All returns the histories in no order.
func (hs *Book) All() []*History {
	list := make([]*History, 0, len(hs.byName))
	for _, h := range hs.byName {
		list = append(list, h)
	}
	return list
}

// Trim forgets the histories whose last runs are oldest, if there are too many. It forgets a
// quarter at a time, so that it rarely has to sort. It keeps all schedules, and those with an unfinished run longest.
func (hs *Book) Trim(format uint64) {
	if hs.unscheduled() <= schema.MaxHistories {
		return
	}
	list := slices.DeleteFunc(hs.All(), func(h *History) bool { return h.window != 0 })
	slices.SortFunc(list, func(a, b *History) int {
		return cmp.Or(cmp.Compare(a.Runs[len(a.Runs)-1].Fence, b.Runs[len(b.Runs)-1].Fence), cmp.Compare(a.Lock, b.Lock))
	})
	if format >= schema.FormatContinuations {
		isOpen := func(h *History) bool { return slices.ContainsFunc(h.Runs, (*schema.Run).Unfinished) }
		open := slices.DeleteFunc(slices.Clone(list), func(h *History) bool { return !isOpen(h) })
		list = append(slices.DeleteFunc(list, isOpen), open...)
	}
	for _, h := range list[:len(list)/4] {
		delete(hs.byName, h.Lock)
	}
}

// closedFor reports whether a schedule's window has passed at least span ago.
func (h *History) closedFor(span schema.Millis, now schema.Moment) bool {
	if h.last == nil {
		return true
	}
	age := h.last.At.Until(now)
	return age >= h.window && age-h.window >= span
}

// mayForget reports whether a schedule may make room for a new one.
func (k *Txn) mayForget(h *History, now schema.Moment) bool {
	idle := !k.table.IsInUse(h.Lock) && h.closedFor(0, now)
	return idle && (!h.established || h.closedFor(schema.KeepEstablished, now))
}

// establish gives the free places for established schedules to those with the most runs, and among
// these to the oldest. It also updates all, which lists all histories.
func (k *Txn) establish(all []*History) {
	if k.Format < schema.FormatQueues {
		return
	}
	taken, now := 0, k.Ago(0)
	for _, h := range all {
		if h.established && !k.mayForget(h, now) {
			taken++
		}
	}
	unproven, proven := min(schema.MaxUnproven, k.scheduleBound()/8), min(schema.MaxEstablished, k.scheduleBound()/2)
	fits := func(h *History) bool { return taken < unproven || len(h.Runs) > 1 && taken < proven }
	var candidates []int
	for i, h := range all {
		if !h.established && len(h.Runs) > 0 && fits(h) && !h.closedFor(schema.KeepEstablished, now) {
			candidates = append(candidates, i)
		}
	}
	slices.SortFunc(candidates, func(i, j int) int {
		a, b := all[i], all[j]
		return cmp.Or(cmp.Compare(len(b.Runs), len(a.Runs)), cmp.Compare(a.Runs[0].Fence, b.Runs[0].Fence), cmp.Compare(a.Lock, b.Lock))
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

// MaySkip reports whether the run of a hold and a request may be the same job.
func (k *Txn) MaySkip(h *schema.Hold, a *schema.Acquire) bool {
	return mayBeSameJob(k.onceNameOfHold(h), k.onceNameOfRequest(a))
}

// Skips reports whether an ended run ends a request with Once, whose client began to ask at the given moment.
// If so, it also returns the answer. That is a refusal if only runs of other jobs are in the window.
func (k *Txn) Skips(a *schema.Acquire, asked schema.Moment) (answer schema.Result, skip bool) {
	h := k.histories.get(a.Locks[0])
	run := k.runFor(&h, a)
	if run != nil && !k.isOfJob(run, a) {
		own := k.ownRun(&h, a)
		if own == nil || !k.Covers(&own.Start, asked, a.Once) {
			return k.identityOfRun(run).refusal(k.identityOfRequest(a)), k.Covers(&run.Start, asked, a.Once)
		}
		run = own
	}
	if run != nil && a.Turn > 1 && run.Owner == a.Owner && run.ID == a.ID && a.ID != (schema.RequestID{}) {
		// The run was an earlier grant to this same claimant. Since the client is retrying, it
		// never received that grant, and never started its command.
		return schema.Result{}, false
	}
	if run != nil && k.Covers(&run.Start, asked, a.Once) {
		return schema.Result{Code: schema.Skipped, Owner: run.Owner, RunExit: k.runExit(run)}, true
	}
	return schema.Result{}, false
}

// Record adds the run of an ended hold to the histories of some of its locks, and returns it. The caller must call trim.
func (k *Txn) Record(h *schema.Hold, start schema.Start, locks []string, cause schema.Cause, by string, exit schema.Exit, tell Noted) *schema.Run {
	run := &schema.Run{Start: start, Fence: h.Fence, Owner: h.Owner, ID: h.ID, Host: h.Process.Host, Took: start.At.Until(k.Ago(0)), Cause: cause, Exit: exit}
	if k.Format >= schema.FormatQueues {
		run.By = by
	}
	if k.Format >= schema.FormatResults {
		run.User, run.Job = h.Details().User, h.Details().Job
	}
	run.Begun = k.Format >= schema.FormatContinuations && h.Details().CheckpointTurn != 0
	if k.Format >= schema.FormatPrecedence {
		run.Checkpoint = h.Details().Checkpoint
	}
	if exit.Unstarted() {
		run.Start = schema.Start{At: run.At}
	}
	if run.Once {
		run.JobName = k.rememberedName(h)
	}
	if run.Once && k.Format >= schema.FormatOnceResults {
		run.Described, run.Program, run.Digest = true, h.Command, h.Call.Digest
	}
	for _, name := range locks {
		hist := k.histories.get(name)
		hist.Runs = slices.Concat(hist.Runs[max(0, len(hist.Runs)-schema.MaxRuns+1):], []*schema.Run{run})
		if run.Once && hist.last != nil && k.Format >= schema.FormatPeriods {
			hist.periods.note(k.timeBetween(hist.last.At, run.At))
		}
		if run.Once && hist.excused == schema.UntilNextRun {
			hist.excused = 0
		}
		k.noteRun(hist, run, tell)
	}
	return run
}

// RecordLate adds the exit status to a run whose hold has ended before the release came. This
// happens often: the node reports that the command's process has ended before lockersh sends the
// release. A run has no job name, so isJudged says that the results have taken an exit without a status.
func (k *Txn) RecordLate(c schema.Release, isJudged bool, tell Noted) {
	if _, known := c.Exit.Status(); !known && !isJudged {
		return
	}
	for _, name := range c.Locks {
		hist := k.histories.get(name)
		i := slices.IndexFunc(hist.Runs, func(r *schema.Run) bool { return r.Fence == c.Fence && r.Owner == c.Owner })
		if i >= 0 && hist.Runs[i].Exit.AwaitsStatus() {
			run := *hist.Runs[i]
			run.Exit = c.Exit
			k.replaceRun(hist, &run, tell)
		}
	}
}

// replaceRun stores a changed copy of a run. Later runs may have pushed the run out of the list.
func (k *Txn) replaceRun(hist History, run *schema.Run, tell Noted) {
	i := slices.IndexFunc(hist.Runs, func(r *schema.Run) bool { return r.Fence == run.Fence })
	if i >= 0 {
		hist.Runs = slices.Clone(hist.Runs)
		hist.Runs[i] = run
	}
	k.noteRun(hist, run, tell)
}

// noteRun stores hist after run was added to it or changed. It updates last and good, and tells the table.
func (k *Txn) noteRun(hist History, run *schema.Run, tell Noted) {
	if run.Once {
		k.noteOnce(&hist, run)
	}
	k.histories.put(hist)
	tell(hist.Lock, run)
}

// Check verifies the invariant I21 of the histories by themselves. fence is the last one that was given out.
func (k *Txn) Check(fence schema.Fence) error {
	hs, schedules, established := k.histories, 0, 0
	for _, h := range hs.All() {
		schedules += int(h.Weight())
		if h.established {
			if established++; established > schema.MaxEstablished || k.Format < schema.FormatQueues {
				return fmt.Errorf("I21: the schedule of %s cannot be established", wire.Brief(h.Lock))
			}
		}
		needsSchedule := len(h.Runs) == 0 || h.last != nil || h.good != nil || len(h.jobs) > 0
		lacksSchedule := needsSchedule && h.window == 0
		if schema.CheckName(h.Lock) != nil || len(h.Runs) > schema.MaxRuns || len(h.jobs) > schema.MaxOnceJobs || lacksSchedule {
			return fmt.Errorf("I21: the history of %s is invalid", wire.Brief(h.Lock))
		}
		for _, r := range append(h.runsWithOnce(), h.Runs...) {
			if r == nil {
				continue
			}
			neverGranted := r.Fence == 0 || r.Fence > fence || r.At.Table > k.Now
			if neverGranted || r.Once && h.window == 0 {
				return fmt.Errorf("I21: a run of %s is in the future, or has no schedule", wire.Brief(h.Lock))
			}
		}
	}
	tooManySchedules := schedules > share.MaxSchedules || k.Memory == 0 && schedules > schema.MaxSchedules
	if schedules != hs.schedules() || tooManySchedules || hs.unscheduled() > schema.MaxHistories {
		return fmt.Errorf("I21: there are %d histories, and %d of them are schedules", len(hs.byName), schedules)
	}
	return nil
}
