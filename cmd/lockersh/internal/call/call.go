package call

import (
	"errors"
	"fmt"
	"time"

	"github.com/lockerd/lockerd/cmd/lockersh/internal/exitcode"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/jobfiles"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/lockfile"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/nested"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/options"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/outlet"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/query"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/waitnews"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/job"
	"github.com/lockerd/lockerd/transport"
)

// This file has the state of one invocation of lockersh, and the dispatch to its mode.

// Call is what one run of lockersh has made of its options, and has learnt since.
type Call struct {
	Opt options.Options // never changes

	// A ticket, an outer hold and the servers' failover time change these copies.
	Request locker.Options
	Command job.Options

	Outcome   *Outcome
	Files     jobfiles.Set
	File      *lockfile.File // nil except in dflock
	WaitBegan time.Time      // Request.WaitLimit counts from here

	CommonFence uint64        // see JobFence
	Outer       []nested.Hold // the holds that this lockersh runs under
	Lender      string        // the token of the outer hold that --reentrant uses, if it has one

	Crowd   *waitnews.Crowd // nil if the process has no other call
	OnStall func()          // is called if the refresh has given up on a file server; may be nil

	// The hooks of the client send to these channels.
	queued   chan int
	deadlock chan string
}

// New returns a call that runs under the holds of its environment, and then under those of inner.
func New(opt *options.Options, began time.Time, inner ...nested.Hold) *Call {
	s := &Call{Opt: *opt, Request: opt.Request(), Command: opt.Job(), Outcome: new(Outcome), WaitBegan: began}
	s.Request.Job.Began = time.Now()
	if !opt.List {
		s.Outer = append(nested.Parse(nested.Inherited()), inner...)
		s.Outer = s.Outer[max(0, len(s.Outer)-transport.MaxInside):]
	}
	for _, h := range s.Outer {
		if h.YieldsTo(&s.Request) { // a program may replace or preempt its own work, but the cluster spares the holds of Inside
			continue
		}
		s.Request.Inside = append(s.Request.Inside, h.Outer)
	}
	return s
}

// Begin installs the hooks of the client, and prints the warnings about the command line.
func (s *Call) Begin() {
	s.SetHooks()
	for _, line := range s.Opt.Warnings {
		fmt.Fprintln(outlet.Stderr(), "lockersh:", line)
	}
}

// A Mode says what a call does with its lock. Both functions return the exit status.
type Mode struct {
	// Hold waits for the lock, and uses it. For a part of an outer hold, it gets a copy of the call.
	Hold func(*Call) (code int, err error)
	// Borrow uses a share of an outer hold. It is nil if the mode refuses --reentrant.
	Borrow func(*Call, locker.Grant) (code int, err error)
}

// Run prepares the request and the files, and passes the call to its mode.
func (s *Call) Run(m Mode) (code int, err error) {
	isGuest := s.Opt.Ticket != "" && !s.Opt.Release
	if isGuest { // first, because only the ticket may name the locks under which a failure is recorded
		err = s.findReservation()
		if err != nil {
			return exitcode.Of(err), err
		}
	}
	err = s.openFiles()
	switch {
	case errors.As(err, new(jobfiles.ServerHangs)):
		return exitcode.TempFail, err
	case err != nil:
		return exitcode.CannotCreate, err
	case s.Opt.Reentrant && !isGuest:
		return s.reenter(m)
	}
	return m.Hold(s)
}

// IsNamed reports whether the job has a name, given or implied.
func (s *Call) IsNamed() bool {
	return s.Request.Job.Name != "" || s.Request.Once > 0 || s.Request.Newest || s.Request.Replace
}

// OnLostRun returns the command of --on-lost-run. A part of an outer hold leaves that to the outer job.
func (s *Call) OnLostRun() string {
	if s.Request.Divide != 0 {
		return ""
	}
	return s.Opt.OnLostRun
}

// ShownNames returns the names of the wanted locks in a form that is safe to print.
func (s *Call) ShownNames() string { return query.ShowNames(s.Request.Locks) }

// Notice prints a line that --quiet turns off.
func (s *Call) Notice(format string, args ...any) { outlet.Notice(s.Opt.Quiet, format, args...) }

// Restores reports whether lockersh restores the command from its checkpoints (--checkpoint).
func (s *Call) Restores() bool { return s.Opt.Batch != nil && s.Opt.Batch.Dir != "" }

// localHint returns a hint about --local, for the error message when no server answers. It returns
// "" if the list of servers names another host. The hint would be dangerous there: if users switched
// to --local during an outage of their cluster, each host would grant the lock separately.
func (s *Call) localHint() string {
	switch {
	case !s.Opt.MayBeLocal:
		return ""
	case s.File != nil:
		return " (a lock for this host alone needs no server: see local in client.toml)"
	}
	return " (a lock for this host alone needs no server: see --local)"
}
