package main

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/options"
	"github.com/lockerd/lockerd/internal/holding/outer"
	"github.com/lockerd/lockerd/internal/job"
	"github.com/lockerd/lockerd/transport"
)

// holdsVariable lists the holds under which a command runs.
const holdsVariable = outer.Variable

// outerHold is the hold of an outer lockersh, whose command has started this lockersh.
type outerHold struct {
	transport.Outer
	pid   int // the outer command, or its shepherd
	mode  string
	owner string

	common uint64 // see runState.jobFence
	saved  bool   // the job may be saved to disk, and a connection to the cluster would prevent that

	endsRest bool // see runState.endsRest

	// Only insideVariable carries these fields.
	token string
	yielding
}

func newOuterHold(h outer.Hold) outerHold {
	return outerHold{Outer: h.Outer, pid: h.PID, mode: h.Mode, owner: h.Owner, common: h.Common, saved: h.Saved, endsRest: h.EndsRest}
}

// outerHolds reads a value of holdsVariable.
func outerHolds(value string) (list []outerHold) {
	for _, h := range outer.Current(value) {
		list = append(list, newOuterHold(h))
	}
	return list
}

// holdsValue returns the value of holdsVariable for the process pid, which runs under the hold l.
func (s *runState) holdsValue(l *client.Locker, pid int) string {
	var words []string
	for _, h := range append(slices.Clone(s.outer), s.ownHold(l, pid)) {
		words = append(words, h.words()...)
	}
	return strings.Join(words, " ")
}

// ownHold returns the hold l as the inner calls of the process pid see it.
func (s *runState) ownHold(l *client.Locker, pid int) outerHold {
	own := outerHold{
		Outer: transport.Outer{Fence: l.Fence(), ID: l.Grant().ID}, pid: pid, mode: s.mode(len(l.Slots()) > 0 && l.Grant().Takes == nil),
		owner: l.User(), common: s.jobFence(l.Fence()), saved: s.batch != nil, endsRest: s.endsRest(),
		yielding: yielding{s.locker.Replace, s.locker.PreemptAfter != 0, int(s.locker.Priority)},
	}
	if l.Grant().Takes != nil && (s.locker.Amounts != nil || s.opt.Ticket != "" || s.locker.Divide != 0) || s.opt.Ticket != "" && own.mode == exclusive {
		own.mode = mixed
	}
	return own
}

// words returns the hold's part of holdsVariable.
func (h outerHold) words() []string {
	if h.Fence == 0 { // a server of IPC::Locker gives no fences
		return nil
	}
	words := []string{fmt.Sprintf("%v/%d/%s/%s", h.Outer, h.pid, h.mode, h.owner)}
	if h.common != h.Fence {
		words = append(words, fmt.Sprint("common=", h.common))
	}
	if h.saved {
		words = append(words, "saved")
	}
	if h.endsRest {
		words = append(words, "kill-rest")
	}
	return words
}

const exclusive = "exclusive"

// mode returns the mode of a hold for holdsVariable. numbered says that the hold has slot numbers.
func (s *runState) mode(numbered bool) string {
	switch {
	case s.locker.Shared:
		return "shared"
	case s.locker.Slots > 0 || numbered:
		return fmt.Sprint("slots", s.locker.Slots)
	}
	return exclusive
}

// fitsInto reports whether the outer hold h is exclusive, or may have the requested mode.
func (s *runState) fitsInto(h outerHold) bool {
	return h.mode == exclusive || h.mode == mixed || s.locker.Amounts != nil || h.mode == s.mode(false) || h.inSlots() && options.TakesSlots(&s.locker, true)
}

func (h outerHold) inSlots() bool { return strings.HasPrefix(h.mode, "slots") }

// shareOf returns the part of the outer hold h that covers the request, or nil.
func (s *runState) shareOf(ctx context.Context, h outerHold) (*client.Grant, error) {
	if h.mode == mixed || s.locker.Amounts != nil {
		return s.mixedShareOf(ctx, h)
	}
	held, err := s.locksHeldBy(ctx, h)
	n := s.wantedNames(h.inSlots())
	if err != nil || len(held) < n {
		return nil, err
	}
	g := &client.Grant{Locks: held[:n], Fence: h.Fence}
	if !options.TakesSlots(&s.locker, h.inSlots()) {
		return g, nil
	}
	take := max(1, s.locker.Take)
	for _, name := range g.Locks {
		switch numbers, err := s.slotsHeldBy(ctx, h, name); {
		case err != nil:
			return nil, err
		case len(numbers) >= int(take):
			g.Slots = append(g.Slots, numbers[:take]...)
		case s.locker.Take > 0: // without --take, a slot of an older cluster needs no number
			return nil, nil
		}
	}
	return g, nil
}

// slotsHeldBy returns the slots that the outer hold h has in one lock. An exclusive hold has them all.
func (s *runState) slotsHeldBy(ctx context.Context, h outerHold, name string) (numbers []uint32, err error) {
	l, err := client.New(s.locker)
	if err != nil {
		return nil, misuse{err}
	}
	if !h.inSlots() {
		why, _ := l.Why(ctx, name) // IPC::Locker has no stored count
		for n := range min(cmp.Or(why.Slots, s.locker.Slots), transport.MaxTake) {
			numbers = append(numbers, n)
		}
		return numbers, nil
	}
	holds, err := holders(ctx, l, []string{name})
	if err == nil && !slices.ContainsFunc(holds, func(o client.HoldInfo) bool { return o.Fence == h.Fence }) {
		var table client.Table // the outer job may run on another host
		table, err = l.Table(ctx)
		holds = table.Holds
	}
	for _, o := range holds {
		if o.Fence == h.Fence {
			numbers = transport.SlotsOf(o.Numbers, o.Locks, name)
		}
	}
	return numbers, err
}

// locksHeldBy asks the cluster which of the wanted locks belong to the outer hold h now.
func (s *runState) locksHeldBy(ctx context.Context, h outerHold) (held []string, err error) {
	for _, name := range s.locker.Locks {
		o := s.locker
		o.User, o.Locks, o.Amounts = h.owner, []string{name}, nil
		l, err := client.New(o)
		if err != nil {
			return nil, misuse{err}
		}
		fences, err := l.HeldFences(ctx)
		if err != nil {
			return nil, err
		}
		if slices.Contains(fences, h.Fence) {
			held = append(held, name)
		}
	}
	return held, nil
}

// reenter runs the command under an outer hold that covers the requested locks and mode. Without such
// a hold, it takes the lock.
func reenter(s *runState) (code int, err error) {
	ctx, cancel := withWaitLimit(s.locker.WaitLimit)
	defer cancel()
	for _, h := range slices.Backward(s.outer) {
		if !s.fitsInto(h) {
			continue
		}
		g, err := s.shareOf(ctx, h)
		switch {
		case err != nil:
			return exitStatus(err), err
		case g == nil:
			continue
		}
		s.lender = h.token
		if h.yieldsTo(&s.locker) { // newRunState has left it out, but a part must name its parent
			s.locker.Inside = append(s.locker.Inside, h.Outer)
		}
		return s.runInside(ctx, h, g)
	}
	return s.runLocked()
}

// adviceTime limits the queries that only choose the advice of a message.
const adviceTime = 5 * time.Second

// selfWaitRemedy says how to avoid the wait for one of these outer holds.
func (s *runState) selfWaitRemedy(ctx context.Context, holds []outerHold) string {
	switch {
	case s.reentrantHelps(ctx, holds):
		return "use --reentrant"
	case s.divides() || s.locker.Slots > 0:
		return "take all that the job needs in one call only"
	}
	return "take the lock in one call only"
}

// reentrantHelps reports whether --reentrant would let this call run under one of the holds. The innermost
// hold with a wanted lock decides, because a part of a hold further out might wait for it.
func (s *runState) reentrantHelps(ctx context.Context, holds []outerHold) bool {
	needsOwnHold := s.locker.Once != 0 || s.opt.Guests || s.opt.Ticket != "" || s.opt.Process != 0 || s.batch != nil
	dividesSavedJob := s.divides() && slices.ContainsFunc(s.outer, func(h outerHold) bool { return h.saved })
	if s.opt.Reentrant || needsOwnHold || dividesSavedJob {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, adviceTime)
	defer cancel()
	for _, h := range slices.Backward(holds) {
		held, err := s.locksHeldBy(ctx, h)
		if err != nil {
			return false
		}
		if len(held) > 0 {
			g, err := s.shareOf(ctx, h)
			return err == nil && g != nil && s.fitsInto(h)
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
func (s *runState) watchDeadlock(ctx context.Context) error {
	var cycle string
	select {
	case cycle = <-s.deadlock:
	case <-ctx.Done():
		return nil
	}
	i := slices.IndexFunc(s.outer, func(h outerHold) bool {
		held, _ := s.locksHeldBy(ctx, h) // if this fails, the hold counts as having none of the locks
		return len(s.locker.Locks)-len(held) < s.wantedNames(h.inSlots())
	})
	if i < 0 {
		fmt.Fprintf(stderr, "lockersh: deadlock: %s; still waiting; use --fail-on-deadlock to end instead\n", cycle)
		return nil
	}
	remedy := s.selfWaitRemedy(ctx, s.outer)
	if s.outer[i].token != "" { // with --reentrant, a call that is not awaited would run beside the outer work
		remedy += " if the outer work waits for this call; otherwise make the call from another thread or async context"
	}
	for last, warned := "", false; ; {
		state := ""
		if s.locker.WaitLimit == 0 {
			state = job.WaitsForUs(s.outer[i].pid)
		}
		switch {
		case state != "" && state == last:
			return fmt.Errorf("%w: %s; this lockersh runs inside that hold, and would wait forever: %s", client.ErrDeadlock, cycle, remedy)
		case state == "" && !warned:
			fmt.Fprintf(stderr, "lockersh: deadlock: %s; this lockersh runs inside that hold, and would wait forever unless that hold ends first: %s\n", cycle, remedy)
			warned = true
		}
		last = state
		job.LeaveEndedJob(s.outer[i].pid) // a job that has queued its own successor must not wait for it
		select {
		case <-time.After(proofPause):
		case <-ctx.Done():
			return nil
		}
	}
}
