package locker

import (
	"errors"
	"slices"
	"time"
)

const (
	// maxFormerOwners is how many earlier requests a Locker recognises. The latest may not have reached a server.
	maxFormerOwners = 8
	// firstSkew is the first correction of a request's age: see attempt.correctAge.
	firstSkew = 4 * time.Millisecond
)

// errOwnRequest says that the cluster takes an earlier request of the same job for a newer one.
var errOwnRequest = errors.New("replaced by an earlier request of the same job")

// formerRequests describe the calls of Lock that a request continues. The times are on [Clock].
type formerRequests struct {
	began, ended time.Duration // of the first call, and of the last one
	owners       []string
}

// Continue makes each Lock with these options continue the last Lock of earlier, for a job that has given its
// lock back. Once and Newest then count from the beginning of the first call. So Lock returns ErrReplaced if a
// newer request has come meanwhile. To keep the place in the queue too, set Seniority.
func (o *Options) Continue(earlier *Locker) { o.former = earlier.asked.Load() }

// dateFromCall lets Newest count from Job.Began. Otherwise a call that was stopped or slow before its first
// request would replace a later call. Each further Lock of the Locker is a new call.
func (a *attempt) dateFromCall() {
	o := &a.opts
	isFirst, competes := a.asked.Load() == nil, o.Newest || o.Replace
	if isFirst && competes && !o.Job.Began.IsZero() {
		a.began = min(a.began, max(o.now()-time.Since(o.Job.Began), 0))
	}
}

// noteRequest remembers the attempt for Options.Continue.
func (a *attempt) noteRequest() {
	owners := []string{a.opts.User}
	if f := a.opts.former; f != nil {
		owners = append(owners, f.owners[:min(len(f.owners), maxFormerOwners-1)]...)
	}
	a.asked.Store(&formerRequests{began: a.began, ended: a.opts.now(), owners: owners})
}

// correctAge makes the request a little younger if its successor is an earlier request of the same job, and
// reports whether it has. The cluster dates a request by its arrival and its age. Delays and the drift of clocks
// thus give one moment two slightly different dates.
func (a *attempt) correctAge(successor string) bool {
	f := a.opts.former
	if f == nil {
		return false
	}
	own := slices.Contains(f.owners, successor)
	now := a.opts.now()
	drift := (now - f.began) / 10               // as much as the margin of a lease allows
	latest := min(f.ended+drift+firstSkew, now) // a later request is that of another job with the same owner
	if !own || a.began >= latest {
		return false
	}
	a.began = min(a.began+max(a.began-f.began, firstSkew), latest)
	return true
}
