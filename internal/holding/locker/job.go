package locker

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"math"
	"os"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/lockerd/lockerd/internal/host/account"
	"github.com/lockerd/lockerd/internal/host/quiet"
	"github.com/lockerd/lockerd/transport"
)

// Job tells the cluster how to judge a run, for lockctl jobs. client.Job describes the fields.
type Job struct {
	Reports       bool // a method that stands in for [Locker.Finish] also keeps this promise
	Resumes       bool
	Checkpoints   string
	Attended      bool
	Arguments     []string
	Name          string
	Began         time.Time
	FormerCommand string
}

// ErrBlankJob is the error for a job name that has only blanks.
var ErrBlankJob = errors.New("the name of the job is empty; is a variable not set?")

func (j *Job) check() error {
	switch name := strings.TrimSpace(j.Name); {
	case name == "" && j.Name != "":
		return ErrBlankJob
	case len(name) > transport.MaxName:
		return fmt.Errorf("the name of the job has %d bytes, and at most %d are allowed", len(name), transport.MaxName)
	case strings.ContainsFunc(name, unicode.IsControl):
		return fmt.Errorf("the name of the job cannot contain control characters: %q", name)
	}
	return nil
}

// Succeed is [Locker.Finish] for work that is done, although its status is not 0, or its hold is ending.
func (l *Locker) Succeed(ctx context.Context, status uint8) error {
	return l.unlockWith(ctx, transport.Exit{Known: true, Status: status, Success: true})
}

// ReportFailure records that the job has failed without a run: Lock has failed, or was never called. It takes
// no hold, and asks each server once. Everybody who may see the lock can read the reason.
// If the cluster has already recorded the failure of the last Lock, the report adds none.
//
// The status 0 says that the call was ended on purpose, so that it does not count as a lost waiter.
func (l *Locker) ReportFailure(ctx context.Context, status uint8, reason string) error {
	err := l.lockMutex(ctx)
	if err != nil {
		return err
	}
	defer l.unlockMutex()
	id := l.lastID
	if id == [16]byte{} {
		rand.Read(id[:])
	}
	q := l.failRequest(id, status, reason)
	return l.tryEachOnce(ctx, connect, func(c *conn) error {
		defer c.close()
		err := c.requireNode(ctx)
		if err != nil {
			return err
		}
		return c.confirm(ctx, q)
	})
}

// failRequest returns a FAIL outside a call of Lock.
func (l *Locker) failRequest(id [16]byte, status uint8, reason string) *transport.Request {
	a := &attempt{Locker: l, id: id, retries: l.retries(), began: l.opts.now()}
	return a.asFailure(status, reason)
}

// asFailure returns the FAIL for the attempt's request.
func (a *attempt) asFailure(status uint8, reason string) *transport.Request {
	q := a.request()
	a.describeCall(q)
	q.Verb, q.Exit, q.Reason = transport.VerbFail, transport.Exit{NotRun: true, Status: status}, oneLine(reason, ' ', transport.MaxReason)
	return q
}

// Postpone is Unlock for a run whose work was saved, and is to go on later. The run has neither failed nor succeeded.
func (l *Locker) Postpone(ctx context.Context) error {
	return l.unlockWith(ctx, transport.Exit{Saved: true})
}

// UnlockDead is Unlock for the hold of another process, which has died. If its job has a name, the run has failed.
func (l *Locker) UnlockDead(ctx context.Context) error {
	return l.unlockWith(ctx, transport.Exit{Died: true})
}

// describeJob adds the user and the job to a LOCK.
func (o *Options) describeJob(q *transport.Request) {
	isWatched := o.Job.Attended && o.Once == 0 && o.Job.Name == ""
	q.Login, q.Job = o.login(), transport.Job{Reports: o.Job.Reports, Resumes: o.Job.Resumes, Attended: isWatched}
	isRun := o.Job.Reports || o.Record
	mayBePooled := o.Shared || o.Slots > 0 || o.Take > 0 || len(o.Amounts) > 0 || o.Ticket != ""
	switch {
	case o.Job.Resumes && o.Job.Checkpoints != "":
		dir, _ := quiet.Getwd() // as in describeCall
		q.Job.Digest = digest(append([]string{dir, o.Job.Checkpoints}, o.Job.words()...))
	case isRun && mayBePooled:
		q.Job.Digest = digest(o.Job.words())
	}
}

// statesCall reports whether the cluster keeps results of the request's job.
func (o *Options) statesCall() bool {
	return o.Job.Reports || o.Record || o.Once > 0 || o.Job.Name != ""
}

// describeCall adds to a request what tells its work from other work.
func (a *attempt) describeCall(q *transport.Request) {
	job := &a.opts.Job
	dir, _ := quiet.Getwd() // unlike $PWD, it has one spelling; all removed directories count as one
	locks := strings.Join(slices.Sorted(slices.Values(a.opts.Locks)), " ")
	age := a.opts.now() - a.began
	if !job.Began.IsZero() {
		age = max(age, time.Since(job.Began))
	}
	q.Call = transport.StatedCall{
		Name:   strings.TrimSpace(job.Name),
		Digest: max(digest(append([]string{locks, a.host, dir}, job.words()...)), 1),
		Former: crc32.ChecksumIEEE([]byte(oneLine(job.FormerCommand, '?', transport.MaxCommand))),
		Age:    uint32(min(age.Milliseconds(), math.MaxUint32)),
	}
}

func (j *Job) words() []string {
	if j.Arguments == nil {
		return os.Args
	}
	return j.Arguments
}

func digest(words []string) uint64 {
	sum := sha256.Sum256([]byte(strings.Join(words, "\x00")))
	return binary.BigEndian.Uint64(sum[:])
}

// login returns the name that this process states as its user. Unlike the name in the owner, it does not depend on $USER.
func (o *Options) login() string {
	if o.Simulated != nil {
		return o.Simulated.Login
	}
	return account.AsWord(account.Login())
}
