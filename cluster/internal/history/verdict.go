package history

import (
	"context"
	"hash/crc32"
	"slices"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/transport"
)

// A lock that is taken whole stands for one job, so a later run replaces an earlier one: it ends a failure,
// or continues an interrupted run. The runs of a pool or a shared lock are separate pieces of work. A
// record has no arguments that could tell them apart, so only time ends their failures.
const (
	// FailureAge is how long a failure in a pool stays open, whatever the later runs do.
	FailureAge = 24 * time.Hour

	// returnTime is how long an interrupted job has to ask for its lock again, before it has failed.
	returnTime = 10 * time.Second

	// judgeTime is how long one answer may wait for verdicts.
	judgeTime = 2 * time.Second
)

// interrupts reports whether a hold with this cause has ended before its work did, so that another may continue it.
func interrupts(cause fsm.Cause) bool {
	return cause == fsm.CauseFailover || cause == fsm.CauseLease || cause.GivesWay()
}

// MayMove reports whether later runs decide if the run has failed.
func (r *Record) MayMove() bool { return r.Kind == Hold && interrupts(r.Cause) && r.IsRun() }

// sharesLock reports whether other holds could have one of the record's locks at the same time.
func (r *Record) sharesLock(name string) bool {
	return r.Mode != fsm.Exclusive && (len(r.Takes) == 0 || len(r.SlotsOf(name)) > 0)
}

func ownerSum(owner string) uint32 { return crc32.ChecksumIEEE([]byte(owner)) }

// verdict is the result of a run in the light of what came after it.
type verdict struct {
	failed, moved bool
	movedTo       string // empty while the job waits
}

// judge returns the verdict on a run. The list later has the runs that ended after it, the latest first.
// A run, holder or waiter of the same user and program continues an interrupted run.
func judge(r result, later []result, p present, now int64) verdict {
	if r.pooled || !interrupts(r.cause) {
		return verdict{failed: r.failed()}
	}
	a := r.actors.Value()
	urgent := ownerSum(a.by)
	sameProgram := func(command string) bool { return a.command == "" || a.command == command }
	sameUser := func(user string, owner uint32) bool {
		return user == a.user && (r.cause != fsm.CausePreempted || owner != urgent)
	}
	for _, v := range slices.Backward(later) {
		if b := v.actors.Value(); sameProgram(b.command) && sameUser(b.user, v.owner) {
			return verdict{moved: true, movedTo: b.host}
		}
	}
	for _, h := range p.holds {
		if h.Fence > r.fence && sameProgram(h.Command) && sameUser(UserOf(h.Owner), ownerSum(h.Owner)) {
			return verdict{moved: true, movedTo: h.Process.Host}
		}
	}
	for _, w := range p.waits {
		q := &w.Request
		if (q.Record || q.Command != "") && sameProgram(q.Command) && sameUser(UserOf(q.Owner), ownerSum(q.Owner)) {
			return verdict{moved: true}
		}
	}
	return verdict{failed: now-r.ended >= returnTime.Milliseconds()}
}

// Verdicts lets one answer about runs agree with the list of jobs. The answer is useful without
// that list too, so Verdicts knows nothing if the list is slow or fails.
type Verdicts struct {
	Source JobSource // may be nil

	jobs  map[string]api.Job
	spent time.Duration
}

// Job returns the job of a lock with its recent runs, or the zero value.
func (v *Verdicts) Job(ctx context.Context, lock string) api.Job {
	j, known := v.jobs[lock]
	if known || v.Source == nil || v.spent >= judgeTime {
		return j
	}
	began := time.Now()
	ctx, cancel := context.WithTimeout(ctx, judgeTime-v.spent)
	defer cancel()
	p, err := v.Source(ctx, JobQuery{Lock: []byte(lock), Recent: true})
	if err == nil && len(p.Jobs) > 0 {
		j = p.Jobs[0]
	}
	if v.jobs == nil {
		v.jobs = make(map[string]api.Job)
	}
	v.jobs[lock], v.spent = j, v.spent+time.Since(began)
	return j
}

// Describe is [Record.Describe] with the verdict on an interrupted run.
func (v *Verdicts) Describe(ctx context.Context, r *Record, admin bool) api.Record {
	d := r.Describe(admin)
	if r.MayMove() && len(r.Locks) > 0 {
		CopyVerdict(&d, v.Job(ctx, r.Locks[0]))
	}
	return d
}

// CopyVerdict corrects a record, if it is among the job's recent runs.
func CopyVerdict(d *api.Record, j api.Job) {
	for _, r := range j.Recent {
		if r.Fence == d.Fence {
			d.Failed, d.Moved, d.MovedTo = r.Failed, r.Moved, r.MovedTo
		}
	}
}

// Correct adds the verdicts and the open failures to the description of a lock.
func (v *Verdicts) Correct(ctx context.Context, why *api.Why) {
	if len(why.Runs) == 0 {
		return
	}
	j := v.Job(ctx, transport.FromUTF8(why.Lock))
	why.OpenFailures = j.OpenFailures
	for i := range why.Runs {
		r := &why.Runs[i]
		d := api.Record{Fence: r.Fence, Failed: r.Failed}
		CopyVerdict(&d, j)
		r.Failed, r.Moved, r.MovedTo = d.Failed, d.Moved, d.MovedTo
	}
}
