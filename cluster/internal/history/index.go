package history

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"sync"
	"time"
	"unique"

	"github.com/google/btree"

	"github.com/lockerd/lockerd/fsm/schema"
)

const (
	// maxRecent is the number of results that the index keeps for a lock.
	maxRecent = 50

	// maxIndexBytes limits the memory of the index, by the estimate of job.bytes.
	maxIndexBytes = 64 << 20

	// IndexEvery is how often a server should call [Reader.UpdateIndex]. A query then has little to catch up on.
	IndexEvery = 30 * time.Second

	// retryGaps is how often the index asks again for the spans that no server had.
	retryGaps = 2 * time.Minute

	// maxLateExits limits the exit statuses that wait for the next update of the index.
	maxLateExits = 1 << 16
)

// index has the last results of each lock under which commands have run, sorted by name. It is only in
// memory. It reads the history as a query does, so it needs no format of its own, and other servers fill
// its gaps. The order in which it gets the records does not matter.
//
// Each server's in-memory index of the last 50 runs of each lock takes at most about 64 MiB, which is enough for
// 250,000 names with one run each. Beyond that, it evicts the names that ran least recently.
type index struct {
	turn   chan struct{} // a semaphore for the next two fields
	head   Position      // the records before it are in the index, in unread, or in gaps
	unread []stretch     // left by a query that has ended early

	mu           sync.Mutex // never held during I/O
	all, failing *btree.BTreeG[*job]
	bytes        int
	since        int64 // the index lacks runs that ended before this time
	born         int64 // when the cluster began, if the history reaches back so far; a clock may since have been set back
	gaps         []stretch
	tried        time.Time // when the gaps were last asked for
}

// stretch is a span of the log.
type stretch struct {
	after, before Position
	ended         int64 // of a gap: its last time
}

// job is an entry of the index.
type job struct {
	name   string
	recent []result // the latest first; never empty
	good   result   // the last success, or zero

	poolFailures []result // see notePoolFailure
}

// result is a small form of a run's record.
type result struct {
	fence             schema.Fence
	began, ended      int64
	actors            unique.Handle[actors]
	job               schema.Job // its Digest is 0 unless the run had only slots or shared locks
	exit              schema.Exit
	cause             schema.Cause
	continues, gaveUp bool
	pooled, repeats   bool
	startedOver       bool
}

// actors are the texts that most runs of a job share.
type actors struct {
	user, host, command, by string
	name, reason            string // of the job, and of a failed call
	intruder                string
	jobLock                 string // only for a run with slots and a whole lock: that lock, which tells it from the pool's other jobs
}

func newIndex() *index {
	byName := func(a, b *job) bool { return a.name < b.name }
	return &index{turn: make(chan struct{}, 1), head: origin, all: btree.NewG(32, byName), failing: btree.NewG(32, byName)}
}

func resultOf(r *Record) result {
	who := actors{user: r.UserName(), host: r.Host, command: r.Command, by: r.By, name: r.JobName, intruder: r.Intruder}
	if r.isFailedCall() {
		who.reason = r.Reason
	}
	if len(r.Takes) > 0 && !r.isPooled() {
		who.jobLock = r.jobLock()
	}
	v := result{r.Fence, r.Began, r.Ended, unique.Make(who), r.Job, r.Exit, r.Cause, r.Continues, r.GaveUp, r.isPooled(), r.Repeats, r.StartedOver}
	if !v.pooled {
		v.job.Digest = 0
	}
	return v
}

func (r result) record() *Record {
	a := r.actors.Value()
	v := &Record{Fence: r.fence, Began: r.began, Ended: r.ended, Exit: r.exit, Cause: r.cause, Job: r.job, User: a.user, Host: a.host, Command: a.command, By: a.by}
	v.JobName, v.Reason = a.name, a.reason
	v.Continues, v.Repeats, v.StartedOver, v.Intruder = r.continues, r.repeats, r.startedOver, a.intruder
	if r.gaveUp {
		v.Kind, v.GaveUp = Wait, true
	}
	return v
}

func (r result) jobID(lock string) schema.JobID {
	a := r.actors.Value()
	return schema.JobID{Lock: cmp.Or(a.jobLock, lock), User: a.user, Program: a.command, Digest: r.job.Digest}
}

func (r result) verdict() schema.Verdict {
	return (&Record{Exit: r.exit, Cause: r.cause, Job: r.job, GaveUp: r.gaveUp}).Verdict()
}

func (r result) failed() bool { return r.verdict() == schema.VerdictFailed }

func latestFirst(a, b result) int {
	return cmp.Or(cmp.Compare(b.ended, a.ended), cmp.Compare(b.fence, a.fence), cmp.Compare(b.began, a.began))
}

func (j *job) bytes() int { return 160 + len(j.name) + 72*(len(j.recent)+len(j.poolFailures)) }

// add inserts a result, or replaces its earlier version.
func (j *job) add(r result) {
	i, found := slices.BinarySearchFunc(j.recent, r, latestFirst)
	if found {
		j.recent[i] = r
	} else {
		j.recent = slices.Insert(j.recent, i, r)
	}
	j.recent = j.recent[:min(len(j.recent), maxRecent)]
	if r.verdict() == schema.VerdictSucceeded && latestFirst(r, j.good) < 0 {
		j.good = r
	}
	j.notePoolFailure(r)
}

// put adds a run to one of its locks. The caller holds x.mu.
func (x *index) put(name string, r result) {
	j, ok := x.all.Get(&job{name: name})
	if ok {
		x.bytes -= j.bytes()
	} else {
		j = &job{name: strings.Clone(name)}
		x.all.ReplaceOrInsert(j)
	}
	j.add(r)
	if slices.ContainsFunc(j.recent, result.failed) || len(j.poolFailures) > 0 || j.recent[0].cause.GivesWay() {
		x.failing.ReplaceOrInsert(j)
	} else {
		x.failing.Delete(j)
	}
	x.bytes += j.bytes()
	if x.bytes > maxIndexBytes {
		x.shrink()
	}
}

// shrink forgets the quarter of the jobs that have not run for the longest time. The caller holds x.mu.
func (x *index) shrink() {
	var times []int64
	x.all.Ascend(func(j *job) bool {
		times = append(times, j.recent[0].ended)
		return true
	})
	slices.Sort(times)
	x.forget(times[len(times)/4] + 1)
}

// forget drops the jobs whose last runs ended before a time. The caller holds x.mu.
func (x *index) forget(before int64) {
	var old []*job
	x.all.Ascend(func(j *job) bool {
		if j.recent[0].ended < before {
			old = append(old, j)
		}
		return true
	})
	for _, j := range old {
		x.all.Delete(j)
		x.failing.Delete(j)
		x.bytes -= j.bytes()
	}
	x.since = max(x.since, before)
}

// UpdateIndex brings the list of jobs up to date. Only one goroutine may call it.
func (r Reader) UpdateIndex(ctx context.Context) {
	x := r.Store.jobs
	if !r.Store.isOn() || r.catchUp(ctx, false) != nil {
		return
	}
	x.mu.Lock()
	gaps := slices.Clone(x.gaps)
	due := time.Since(x.tried) >= retryGaps
	if due {
		x.tried = time.Now()
		x.forget(r.Store.expiry())
	}
	x.mu.Unlock()
	if !due {
		return
	}
	for i := range gaps {
		if r.readStretch(ctx, &gaps[i]) != nil { // it lists again what is still missing
			return
		}
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	x.gaps = slices.Delete(x.gaps, 0, len(gaps))
}

// catchUp reads the records that are new to the index. If ctx ends, the next call goes on from there.
func (r Reader) catchUp(ctx context.Context, stale bool) error {
	x := r.Store.jobs
	select {
	case x.turn <- struct{}{}:
		defer func() { <-x.turn }()
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	r.Store.mu.Lock()
	head, exits := r.Store.open.To, r.Store.lateExits
	r.Store.lateExits = nil
	r.Store.mu.Unlock()
	// An unread record has its late status already. The others get it before new runs can push them out.
	for _, c := range exits {
		x.addExit(c)
	}
	if stale { // after a restart without a leader, the files are ahead of the table
		head = r.Store.end()
	}
	if x.head.before(head) {
		x.unread, x.head = append(x.unread, stretch{after: x.head, before: head}), head
	}
	for ; len(x.unread) > 0; x.unread = x.unread[1:] {
		err := r.readStretch(ctx, &x.unread[0])
		if err != nil {
			return err
		}
	}
	return nil
}

// indexSince returns the time before which the index may lack runs. The caller holds its mutex.
func (r Reader) indexSince() int64 {
	if r.Store.isOn() {
		return max(r.Store.jobs.since, r.Store.expiry())
	}
	return r.Store.jobs.since
}

// readStretch adds the runs of a stretch, and shortens the stretch as it goes.
func (r Reader) readStretch(ctx context.Context, s *stretch) error {
	x := r.Store.jobs
	for s.after.before(s.before) {
		q := Query{Runs: true, After: s.after, Cursor: Cursor{Before: s.before}}
		x.mu.Lock()
		q.Since = r.indexSince()
		if !r.Store.isOn() && len(x.gaps) > 1 { // nothing asks for them again, and the latest says enough
			x.gaps = x.gaps[len(x.gaps)-1:]
		}
		x.mu.Unlock()
		p, err := r.ended(ctx, q)
		if err != nil {
			return err
		}
		x.addPage(p, s.before)
		s.before = p.Next.Before
	}
	return nil
}

// addPage adds a page whose query went back from a position.
func (x *index) addPage(p Page, from Position) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.born = max(x.born, p.Since)
	if p.Gap != nil {
		x.gaps = append(x.gaps, stretch{after: p.Next.Before, before: from, ended: p.Gap.To})
	}
	_ = eachRecord(p.Data, func(e encoded) { // the scan has checked the data
		r, _, err := e.decode()
		if err != nil || !r.hasResult() {
			return
		}
		for _, name := range r.Locks {
			x.put(name, resultOf(&r))
		}
	})
}

// addExit adds an exit status that has come after the end of its hold.
func (x *index) addExit(c schema.Release) {
	x.mu.Lock()
	defer x.mu.Unlock()
	for _, name := range c.Locks {
		j, ok := x.all.Get(&job{name: name})
		if !ok {
			continue
		}
		if i := slices.IndexFunc(j.recent, func(r result) bool { return r.fence == c.Fence }); i >= 0 {
			r := j.recent[i]
			r.exit = c.Exit
			x.put(name, r)
		}
	}
}
