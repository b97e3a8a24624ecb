package client

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"os"
	"strings"

	"github.com/lockerd/lockerd/internal/account"
	"github.com/lockerd/lockerd/transport"
)

// Job tells the cluster how to judge a run, for lockctl jobs. Servers that are too old for it ignore it.
type Job struct {
	// Reports promises a call of [Locker.Finish], or of a method that stands in for it. If the hold
	// ends in any other way, the run has failed.
	Reports bool
	// Resumes says that the work is saved when it gives way, and that a later run goes on from there.
	Resumes bool
	// Attended says that the user watches the work on a terminal, and needs no reminder of an early failure.
	Attended bool
	// Arguments tell this work from other work in a pool or under a shared lock. The cluster gets only their
	// digest. If Arguments is nil, it is [os.Args].
	Arguments []string
}

// Postpone is Unlock for a run whose work was saved, and is to go on later. The run has neither failed nor succeeded.
func (l *Locker) Postpone(ctx context.Context) error {
	return l.unlockWith(ctx, transport.Exit{Saved: true})
}

// describeJob adds the user and the job to a LOCK.
func (o *Options) describeJob(q *transport.Request) {
	q.Login, q.Job = o.login(), transport.Job{Reports: o.Job.Reports, Resumes: o.Job.Resumes, Attended: o.Job.Attended}
	isRun := o.Job.Reports || o.Record
	mayBePooled := o.Shared || o.Slots > 0 || o.Take > 0 || len(o.Amounts) > 0 || o.Ticket != ""
	if !isRun || !mayBePooled {
		return
	}
	words := o.Job.Arguments
	if words == nil {
		words = os.Args
	}
	sum := sha256.Sum256([]byte(strings.Join(words, "\x00")))
	q.Job.Digest = binary.BigEndian.Uint64(sum[:])
}

// login returns the name that this process states as its user. Unlike the name in the owner, it does not depend on $USER.
func (o *Options) login() string {
	if o.Simulated != nil {
		return ""
	}
	return account.AsWord(account.Login())
}
