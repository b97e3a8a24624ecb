package locker

import (
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"time"

	"github.com/lockerd/lockerd/internal/conn/seek"
	"github.com/lockerd/lockerd/transport"
)

const (
	// electionTime is how long a request with Options.Try waits for a leader.
	electionTime = 2 * time.Second
	// lastPause is the longest pause of a backoff.
	lastPause = time.Second
	// defaultPatience is the default of Options.ConnectPatience. It is the average time that the default
	// tries and delays of IPC::Locker take.
	defaultPatience = (DefaultConnectTries - 1) * DefaultConnectDelay * 3 / 2
	// An outage is reported to Hooks.Retry after firstReport, and then every DefaultConnectDelay.
	firstReport = time.Second
)

// retries decides how long to pause before the client tries all servers again, and when it gives up.
type retries struct {
	tries    int           // Options.ConnectTries
	delay    time.Duration // Options.ConnectDelay
	patience time.Duration // applies if both are 0
	backoff  seek.Backoff

	urgentUntil time.Time // until then, pauses are short, and failed rounds do not count
	hadNoLeader bool      // a server has answered "no leader"; only the first such answer is urgent

	failed           int // the rounds that count
	giveUp, reportAt time.Time

	lost time.Time // since when no server has worked; zero while one does

	deadline *time.Timer // see limitTry; nil if there is none
}

// errTryOver ends the context of a try at its deadline.
var errTryOver = errors.New("no answer in time")

// limitTry gives a request with Options.Try one deadline for all its connections, answers and pauses, because
// silent servers would otherwise add up their timeouts. spent is the time that the request has already used.
func (r *retries) limitTry(ctx context.Context, o *Options, spent time.Duration) (_ context.Context, stop func()) {
	if !o.Try || o.ConnectPatience == 0 || r.tries > 1 || r.delay > 0 {
		return ctx, func() {}
	}
	ctx, cancel := context.WithCancelCause(ctx)
	r.deadline = time.AfterFunc(r.tryTime()-spent, func() { cancel(&againError{errTryOver}) })
	return ctx, func() {
		r.deadline.Stop()
		cancel(nil)
	}
}

func (r *retries) tryTime() time.Duration { return r.patience + electionTime }

// postponeTry notes that the cluster works, and may need this time for its next reply.
func (r *retries) postponeTry(within time.Duration) {
	if r.deadline != nil {
		r.deadline.Reset(within + r.tryTime())
	}
}

// loseContact notes that no server has worked since a time, unless that time is zero.
func (r *retries) loseContact(since time.Time) {
	if r.lost.IsZero() {
		r.lost = since
	}
}

// hadOutage reports whether the client has been without a working server for longer than an election takes.
func (r *retries) hadOutage() bool {
	return !r.lost.IsZero() && time.Since(r.lost) > seek.LocalPatience
}

func (l *Locker) retries() *retries {
	return &retries{tries: l.opts.ConnectTries, delay: l.opts.ConnectDelay, patience: cmp.Or(l.opts.ConnectPatience, defaultPatience)}
}

// hurry is for urgent cases: a waiter has lost its server, a release has failed, or an election is
// under way. The pauses stay short for transport.PlaceKept, which is how long the cluster keeps a
// disconnected waiter's place in the queue.
func (r *retries) hurry() {
	if !r.urgent() {
		r.backoff = seek.Backoff{Max: lastPause}
	}
	r.urgentUntil = time.Now().Add(transport.PlaceKept)
}

func (r *retries) urgent() bool { return time.Now().Before(r.urgentUntil) }

// next returns the pause before the next round, and whether to tell the user. ok is false if the
// client has to give up.
func (r *retries) next() (pause time.Duration, report, ok bool) {
	if r.urgent() {
		return r.backoff.Next(), false, true
	}
	if r.failed++; r.tries > 0 || r.delay > 0 {
		delay := cmp.Or(r.delay, DefaultConnectDelay)
		return delay + rand.N(delay+1), true, r.failed < cmp.Or(r.tries, DefaultConnectTries)
	}
	now := time.Now()
	if r.failed == 1 {
		r.giveUp, r.reportAt = now.Add(r.patience), now.Add(firstReport)
	}
	if report = now.After(r.reportAt); report {
		r.reportAt = now.Add(DefaultConnectDelay)
	}
	return r.backoff.Next(), report, now.Before(r.giveUp)
}
