package jobs_test

import (
	"iter"
	"slices"
	"testing"

	"github.com/lockerd/lockerd/fsm/jobs"
	"github.com/lockerd/lockerd/fsm/schema"
)

// A bench stands in for the lock table. Its holds end only when a test says so, and no lock has a queue.
type bench struct {
	jobs.Book
	format uint64
	memory int64
	now    schema.Millis
	fence  schema.Fence
}

func newBench() *bench { return &bench{format: schema.LatestFormat, now: 1000} }

func (*bench) PossibleLocks(h *schema.Hold) []string { return h.Locks }
func (*bench) Holders(string) []*schema.Hold         { return nil }
func (*bench) Queue(string) iter.Seq[*schema.Wait]   { return slices.Values([]*schema.Wait{}) }

// tick returns the time of the next entry, one second later.
func (b *bench) tick() jobs.Time {
	b.now += 1000
	return jobs.Time{Now: b.now, Unix: 1_700_000_000_000 + b.now, Clock: new(schema.Clock), Format: b.format, Memory: b.memory}
}

// A job is what a request says of its work.
type job struct {
	lock, user, program string
	name                string
	implied             bool
	digest              uint64 // 0 for a request without a Call
	schema.Job
}

var (
	unnamed = job{lock: "db", user: "ann", program: "dump", digest: 1, Job: schema.Job{Reports: true}}
	named   = unnamed.with(func(j *job) { j.name = "db" })
	implied = named.with(func(j *job) { j.implied = true })
)

func (j job) with(change func(*job)) job {
	change(&j)
	return j
}

func (b *bench) grant(j job) *schema.Hold {
	b.fence++
	return &schema.Hold{
		Fence: b.fence, Owner: "owner", ID: schema.RequestID{byte(b.fence >> 8), byte(b.fence)}, Locks: []string{j.lock},
		Process: schema.Process{Host: "h"}, Began: b.tick().Ago(0), Command: j.program, Call: schema.Call{Name: j.name, Digest: j.digest},
		Detail: &schema.Detail{User: j.user, Job: j.Job, ImpliedName: j.implied},
	}
}

func (b *bench) end(h *schema.Hold, cause schema.Cause, exit schema.Exit) {
	b.At(b.tick(), b).Judge(h, cause, "", exit)
}

// run grants a hold, and releases it with a status.
func (b *bench) run(j job, status uint8) *schema.Hold {
	h := b.grant(j)
	b.end(h, schema.CauseOwner, schema.Exited(status))
	return h
}

// request returns a request of the job that has not been granted.
func (b *bench) request(j job) *schema.GiveUp {
	h := b.grant(j)
	return &schema.GiveUp{
		Owner: h.Owner, User: j.user, Host: "h", Program: j.program, Locks: h.Locks, Job: j.Job,
		FailedCall: schema.FailedCall{Call: h.Call, ID: h.ID, ImpliedName: j.implied},
	}
}

func (b *bench) dismiss(c schema.Dismiss) (d *jobs.Dismissal, refusal string) {
	txn, d := b.At(b.tick(), b), &jobs.Dismissal{Dismiss: c}
	refusal = txn.BeginDismissal(d)
	if refusal == "" {
		txn.Dismiss(d)
	}
	return d, refusal
}

func (b *bench) open() (n uint64) {
	for _, j := range b.All() {
		n += j.Failures
	}
	return n
}

func (b *bench) wantOpen(t *testing.T, want uint64, when string) {
	t.Helper()
	if got := b.open(); got != want {
		t.Errorf("%s: %d failures are open, want %d", when, got, want)
	}
}
