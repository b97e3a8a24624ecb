package main

import (
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/options"
	"github.com/lockerd/lockerd/internal/job"
	"github.com/lockerd/lockerd/transport"
)

// runState is what one run of lockersh has made of its options, and has learnt since.
type runState struct {
	opt options.Options // never changes

	// A ticket, an outer hold and the servers' failover time change these copies.
	locker client.Options
	job    job.Options

	call      *callState
	session   *session           // nil without --stdio
	try       *timedTry          // nil unless --timeout is that of a try
	siteTerms *options.SiteTerms // nil unless the job may still take the failover time of the servers
	log       *jobLog            // nil without --log
	files     jobFiles
	waitBegan time.Time     // locker.WaitLimit counts from here
	batch     *batchCommand // nil for a command that is not checkpointed

	shells      lineage     // with --for: see findLineage
	shellsHeld  bool        // one of shells had a wanted lock before the request
	flushFailed bool        // flushForProcess has failed, so the status of --release is no success
	commonFence uint64      // see jobFence
	outer       []outerHold // the holds that this lockersh runs under
	enclosing   []outerHold // without --reentrant, the holds of insideVariable: see watchEnclosing

	// The hooks of the client send to these channels.
	queued   chan int
	inLine   chan int // like queued, for watchEnclosing
	deadlock chan string

	lender string // the token of the caller's own hold, if --reentrant uses one: see insideVariable
}

func newRunState(opt options.Options) *runState {
	if opt.Stdio {
		return newRunStateFor(&opt, ownSession())
	}
	return newRunStateFor(&opt, nil)
}

// inheritedHolds returns the value of holdsVariable, for which it may have to ask the ancestors of this process.
var inheritedHolds = sync.OnceValue(func() string { return job.Getenv(holdsVariable) })

func newRunStateFor(opt *options.Options, c *session) *runState {
	s := &runState{opt: *opt, session: c, locker: opt.Request(), job: opt.Job()}
	s.call, s.locker.Job.Began = new(callState), time.Now()
	if opt.Batch != nil {
		s.batch = &batchCommand{Job: *opt.Batch}
	}
	if opt.Stdio && c.isTry && s.locker.WaitLimit > 0 {
		s.makeTry()
	}
	if !opt.List {
		s.outer = outerHolds(inheritedHolds())
	}
	switch {
	case opt.Stdio && opt.Reentrant:
		s.outer = append(s.outer, callerHolds(c.inside)...)
		s.outer = s.outer[max(0, len(s.outer)-transport.MaxInside):]
	case opt.Stdio:
		s.enclosing = callerHolds(c.inside)
	}
	for _, h := range s.outer {
		if h.yieldsTo(&s.locker) { // a program may replace or preempt its own work, but the cluster spares the holds of Inside
			continue
		}
		s.locker.Inside = append(s.locker.Inside, h.Outer)
	}
	return s
}

// onLostRun returns the command of --on-lost-run. A part of an outer hold leaves that to the outer job.
func (s *runState) onLostRun() string {
	if s.locker.Divide != 0 {
		return ""
	}
	return s.opt.OnLostRun
}

// shownNames returns the names of the wanted locks in a form that is safe to print.
func (s *runState) shownNames() string { return showNames(s.locker.Locks) }

func showNames(names []string) string { return transport.Printable(strings.Join(names, ":")) }

// notice prints a line that --quiet turns off.
func (s *runState) notice(format string, args ...any) {
	if !s.opt.Quiet {
		fmt.Fprintf(stderr, "lockersh: "+format+"\n", args...)
	}
}

// localHint returns a hint about --local, for the error message when no server answers. It returns
// "" if the list of servers names another host. The hint would be dangerous there: if users switched
// to --local during an outage of their cluster, each host would grant the lock separately.
func (s *runState) localHint() string {
	if !s.opt.MayBeLocal {
		return ""
	}
	return " (a lock for this host alone needs no server: see --local)"
}
