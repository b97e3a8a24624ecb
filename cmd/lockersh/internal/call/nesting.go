package call

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cmd/internal/ticket"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/exitcode"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/nested"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/outlet"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/query"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/job"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
	"github.com/lockerd/lockerd/internal/settings/explain"
	"github.com/lockerd/lockerd/transport"
)

// This file handles a call that runs inside another job: it reuses the outer lock (--reentrant, --ticket), or detects a deadlock with it.

// runInside runs the command under the outer hold h, whose share g covers the request.
func (s *Call) runInside(ctx context.Context, m Mode, h nested.Hold, g *locker.Grant) (code int, err error) {
	s.CommonFence = h.Common
	switch {
	case !query.Divides(&s.Request):
	case slices.ContainsFunc(s.Outer, func(o nested.Hold) bool { return o.Saved }):
		return exitcode.Usage, exitcode.Misuse{Err: errors.New("--take cannot divide the hold of a job with checkpoints, so other inner calls would get the same slots; divide $LOCKER_SLOTS in the job")}
	default:
		return s.runPart(ctx, m, h)
	}
	s.ExpectNeighbours(*g)
	mount, f := s.Refresher().Refresh(context.Background(), nil, nil)
	if f != nil {
		return f.Status, f.Err
	}
	s.Outcome.accounted = true
	s.warnOfOuterFailover(g, mount)
	return m.Borrow(s, *g)
}

// runPart runs the command with a part of the outer hold h. The outer job's times cover the part.
func (s *Call) runPart(ctx context.Context, m Mode, h nested.Hold) (code int, err error) {
	locks, err := nested.LocksHeldBy(ctx, &s.Request, h)
	if err != nil {
		return exitcode.Of(err), err
	}
	part := *s
	o := &part.Request
	o.Divide, o.Locks = h.Fence, locks
	o.Lease, o.HoldLimit = 0, locker.NoLimit
	if part.MovesWithOuterJob() {
		o.Failover = 0
	}
	o.Newest, o.Record = false, false
	o.PreemptAfter = 0 // a part gives way with its outer job
	return m.Hold(&part)
}

// MovesWithOuterJob reports whether the call is a part that needs no failover time of its own.
func (s *Call) MovesWithOuterJob() bool {
	insideGuest := s.CommonFence != s.Request.Divide // the part competes with other hosts, so it must fail over by itself
	mayNeedPin := len(s.Opt.Files) > 0               // only a hold with a failover time can be pinned
	return s.Request.Divide != 0 && !insideGuest && !mayNeedPin
}

// warnOfOuterFailover warns if the outer hold g of --reentrant can fail over, although our --files are on the
// network file system at mount. Only its own lockersh can pin a hold.
func (s *Call) warnOfOuterFailover(g *locker.Grant, mount string) {
	if mount == "" || s.Opt.AcceptLateWrites {
		return
	}
	l, err := locker.New(s.Request)
	if err != nil {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), query.ExplainTime)
	defer cancel()
	holds, _ := query.Holders(ctx, l, g.Locks) // a warning is not worth a failure of the command
	for _, h := range holds {
		knowsOfWrites := explain.Facts(api.Hold(h)).Writes.Kind != ""
		if h.Fence == g.Fence && h.Failover > 0 && !knowsOfWrites {
			s.Notice("the outer hold can fail over while writes to %s are pending; give --files to the outer lockersh too", transport.Printable(mount))
			return
		}
	}
}

// endsRest reports whether the other processes of the job must end when its command is cut short, and that command
// names a lockersh. The inner call cannot tell that alone: after the end of a script, a step in the background looks like the command.
//
// If the command is itself a lockersh, that inner call inherits --kill-rest from an outer --kill-rest or --lease, unless one
// of the two calls has --wait-all. An inner call that a script or a quoted command starts inherits nothing.
func (s *Call) endsRest() bool {
	namesLockersh := slices.ContainsFunc(s.Command.Argv, func(word string) bool { return filepath.Base(word) == "lockersh" })
	return namesLockersh && (s.Command.Rest == job.EndRest || s.Command.Rest == job.KillRest) && !s.Command.WaitAll
}

// holdsValue returns the value of nested.Variable for the process pid, which runs under the hold l.
func (s *Call) holdsValue(l *locker.Locker, pid int) string {
	var words []string
	for _, h := range append(slices.Clone(s.Outer), s.OwnHold(l, pid)) {
		words = append(words, h.Words()...)
	}
	return strings.Join(words, " ")
}

// OwnHold returns the hold l as the inner calls of the process pid see it.
func (s *Call) OwnHold(l *locker.Locker, pid int) nested.Hold {
	own := nested.Hold{
		Outer: transport.Outer{Fence: l.Fence(), ID: l.Grant().ID}, PID: pid, Mode: nested.ModeOf(&s.Request, len(l.Slots()) > 0 && l.Grant().Takes == nil),
		Owner: l.User(), Common: s.JobFence(l.Fence()), Saved: s.Opt.Batch != nil, EndsRest: s.endsRest(), MoveAfter: l.MoveAfter(),
		Yielding: nested.Yielding{
			Replaceable: s.Request.Replace, Preemptible: s.Request.PreemptAfter != 0, Priority: int(s.Request.Priority),
			Locks: nested.Checksums(l.Grant().Locks...),
		},
	}
	if l.Grant().Takes != nil && (s.Request.Amounts != nil || s.CommonFence != 0) || s.Opt.Ticket != "" && own.Mode == nested.Exclusive {
		own.Mode = nested.Mixed
	}
	return own
}

// reenter runs the command under an outer hold that covers the requested locks and mode. Without such
// a hold, it takes the lock.
//
// An inner call with --reentrant --take gets a part. Its own --failover applies only if the outer job is a guest, or if
// the inner call has --files. If the inner call is pinned in one of these cases, the outer lock stays held until the
// inner call has ended.
func (s *Call) reenter(m Mode) (code int, err error) {
	ctx, cancel := query.WithWaitLimit(s.Request.WaitLimit)
	defer cancel()
	for _, h := range slices.Backward(s.Outer) {
		if !nested.FitsInto(&s.Request, h) {
			continue
		}
		g, err := nested.ShareOf(ctx, &s.Request, h)
		switch {
		case err != nil:
			return exitcode.Of(err), err
		case g == nil:
			continue
		}
		s.Lender = h.Token
		if !slices.Contains(s.Request.Inside, h.Outer) { // New has left it out, but a part must name its parent
			s.Request.Inside = append(s.Request.Inside, h.Outer)
		}
		return s.runInside(ctx, m, h, g)
	}
	return m.Hold(s)
}

// adviceTime limits the queries that only choose the advice of a message.
const adviceTime = 5 * time.Second

// SelfWaitRemedy says how to avoid the wait for one of these outer holds.
func (s *Call) SelfWaitRemedy(ctx context.Context, holds []nested.Hold) string {
	switch {
	case s.reentrantHelps(ctx, holds):
		return "use --reentrant"
	case query.Divides(&s.Request) || s.Request.Slots > 0:
		return "take all that the job needs in one call only"
	}
	return "take the lock in one call only"
}

// reentrantHelps reports whether --reentrant would let this call run under one of the holds. The innermost
// hold with a wanted lock decides, because a part of a hold further out might wait for it.
func (s *Call) reentrantHelps(ctx context.Context, holds []nested.Hold) bool {
	needsOwnHold := s.Request.Once != 0 || s.Opt.Guests || s.Opt.Ticket != "" || s.Opt.Process != 0 || s.Opt.Batch != nil
	dividesSavedJob := query.Divides(&s.Request) && slices.ContainsFunc(s.Outer, func(h nested.Hold) bool { return h.Saved })
	if s.Opt.Reentrant || needsOwnHold || dividesSavedJob {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, adviceTime)
	defer cancel()
	for _, h := range slices.Backward(holds) {
		held, err := nested.LocksHeldBy(ctx, &s.Request, h)
		if err != nil {
			return false
		}
		if len(held) > 0 {
			g, err := nested.ShareOf(ctx, &s.Request, h)
			return err == nil && g != nil && nested.FitsInto(&s.Request, h)
		}
	}
	return false
}

// proofPause is the time between two calls of job.WaitsForUs. Two equal, non-empty results in a row
// prove that the outer command waits for this lockersh: job.WaitsForUs says why.
const proofPause = 100 * time.Millisecond

// watchDeadlock warns if the request is part of a cycle of holds and waiters. The wait goes on,
// because the outer command may have started this lockersh in the background, and may end first.
//
// The exception is a wait that cannot end: there is no --timeout, and the command that has the
// lock certainly waits for this lockersh. Then watchDeadlock returns an error.
func (s *Call) watchDeadlock(ctx context.Context) error {
	var cycle string
	select {
	case cycle = <-s.deadlock:
	case <-ctx.Done():
		return nil
	}
	i, err := s.blockingOuter(ctx)
	for pause := proofPause; err != nil; pause = min(2*pause, adviceTime) { // without an answer, a wait for ourselves would never end
		err = ctxtime.Sleep(ctx, pause)
		if err != nil {
			return nil
		}
		i, err = s.blockingOuter(ctx)
	}
	if i < 0 {
		fmt.Fprintf(outlet.Stderr(), "lockersh: deadlock: %s; still waiting; use --fail-on-deadlock to end instead\n", cycle)
		return nil
	}
	remedy := s.SelfWaitRemedy(ctx, s.Outer)
	if s.Outer[i].Token != "" { // with --reentrant, a call that is not awaited would run beside the outer work
		remedy += " if the outer work waits for this call; otherwise make the call from another thread or async context"
	}
	for last, warned := "", false; ; {
		state := ""
		if s.Request.WaitLimit == 0 {
			state = job.WaitsForUs(s.Outer[i].PID)
		}
		switch {
		case state != "" && state == last:
			return fmt.Errorf("%w: %s; this lockersh runs inside that hold, and would wait forever: %s", locker.ErrDeadlock, cycle, remedy)
		case state == "" && !warned:
			fmt.Fprintf(outlet.Stderr(), "lockersh: deadlock: %s; this lockersh runs inside that hold, and would wait forever unless that hold ends first: %s\n", cycle, remedy)
			warned = true
		}
		last = state
		job.LeaveEndedJob(s.Outer[i].PID) // a job that has queued its own successor must not wait for it
		select {
		case <-time.After(proofPause):
		case <-ctx.Done():
			return nil
		}
	}
}

// blockingOuter returns the index of the outer hold that has too many of the wanted locks, or -1.
func (s *Call) blockingOuter(ctx context.Context) (int, error) {
	for i, h := range s.Outer {
		held, err := nested.LocksHeldBy(ctx, &s.Request, h)
		if errors.As(err, new(exitcode.Misuse)) || errors.Is(err, locker.ErrRefused) { // a second question would fail too
			continue
		}
		if err != nil {
			return -1, err
		}
		if len(s.Request.Locks)-len(held) < query.WantedNames(&s.Request, h.InSlots()) {
			return i, nil
		}
	}
	return -1, nil
}

// findReservation replaces the wanted locks with those of the ticket's reservation.
func (s *Call) findReservation() (err error) {
	o := &s.Request
	if o.Ticket, err = ticket.Read(s.Opt.Ticket); err != nil {
		return exitcode.Misuse{Err: err}
	}
	l, err := locker.New(*o)
	if err != nil {
		return exitcode.Misuse{Err: err}
	}
	ctx, cancel := query.WithWaitLimit(o.WaitLimit)
	defer cancel()
	r, err := l.Reservation(ctx)
	if err != nil {
		return err
	}
	if missing := query.Without(o.Locks, r.Locks); len(missing) > 0 && (o.All || len(missing) == len(o.Locks)) {
		return fmt.Errorf("%w: it is for %s, not for %s", locker.ErrStale, query.ShowNames(r.Locks), query.ShowNames(missing))
	}
	s.CommonFence, o.Guests = r.Fence, s.Opt.Guests && query.Divides(&s.Request)
	switch {
	case !query.Divides(&s.Request):
		o.Locks, o.All = r.Locks, true
	case len(o.Locks) == 0 && len(r.Locks) > 1 && len(r.Slots) > 0 && !o.All:
		return exitcode.Misuse{Err: fmt.Errorf("the ticket is for %s: name the pool, as in --take NAME=%d", query.ShowNames(r.Locks), o.Take)}
	case len(o.Locks) == 0:
		o.Locks = r.Locks
	default:
		o.Locks = query.Without(o.Locks, query.Without(o.Locks, r.Locks))
	}
	return nil
}
