package main

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/job"
	"github.com/lockerd/lockerd/transport"
)

// holdsVariable lists the holds under which a command runs, the innermost last. Each is a word
// FENCE:REQUEST/PID/MODE/OWNER.
const holdsVariable = "LOCKER_HOLDS"

// outerHold is the hold of an outer lockersh, whose command has started this lockersh.
type outerHold struct {
	transport.Outer
	pid   int // the outer command, or its shepherd
	mode  string
	owner string
}

// outerHolds reads a value of holdsVariable. It keeps only the innermost transport.MaxInside holds.
// It skips words that it cannot parse, because a later version of lockersh may have written them.
func outerHolds(value string) (list []outerHold) {
	for word := range strings.SplitSeq(value, " ") {
		if f := strings.SplitN(word, "/", 4); len(f) == 4 {
			outer, ok := transport.ParseOuter(f[0])
			if pid, err := strconv.Atoi(f[1]); ok && err == nil {
				list = append(list, outerHold{outer, pid, f[2], f[3]})
			}
		}
	}
	return list[max(0, len(list)-transport.MaxInside):]
}

// holdsValue returns the value of holdsVariable for the process pid, which runs under the hold l.
func (s *settings) holdsValue(l *client.Locker, pid int) string {
	own := outerHold{transport.Outer{Fence: l.Fence(), ID: l.Grant().ID}, pid, s.mode(), l.User()}
	var words []string
	for _, h := range append(slices.Clone(s.outer), own) {
		if h.Fence != 0 { // a server of IPC::Locker gives no fences
			words = append(words, fmt.Sprintf("%v/%d/%s/%s", h.Outer, h.pid, h.mode, h.owner))
		}
	}
	return strings.Join(words, " ")
}

const exclusive = "exclusive"

func (s *settings) mode() string {
	switch {
	case s.locker.Shared:
		return "shared"
	case s.locker.Slots > 0:
		return fmt.Sprint("slots", s.locker.Slots)
	}
	return exclusive
}

// fitsInto reports whether the outer hold h is exclusive, or has the requested mode.
func (s *settings) fitsInto(h outerHold) bool { return h.mode == exclusive || h.mode == s.mode() }

// locksHeldBy asks the cluster which of the wanted locks belong to the outer hold h now.
func (s *settings) locksHeldBy(ctx context.Context, h outerHold) (held []string, err error) {
	for _, name := range s.locker.Locks {
		o := s.locker
		o.User, o.Locks = h.owner, []string{name}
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

// reenter executes the command in this process, if an outer hold covers the requested locks and mode.
// It returns a nil error only if there is no such hold, and the caller must then take the lock
// itself.
func reenter(s *settings) (code int, err error) {
	ctx, cancel := withWaitLimit(s.locker.WaitLimit)
	defer cancel()
	for _, h := range slices.Backward(s.outer) {
		if !s.fitsInto(h) {
			continue
		}
		held, err := s.locksHeldBy(ctx, h)
		switch {
		case err != nil:
			return exitStatus(err), err
		case len(held) == 0 || s.locker.All && len(held) < len(s.locker.Locks):
			continue
		case !s.locker.All:
			held = held[:1]
		}
		if err := writeFence(s.fenceFD, h.Fence); err != nil {
			return exitInternal, err
		}
		err = job.Replace(s.job.Argv, lockVariables(held, h.Fence), nil)
		return job.StartCode(err), err
	}
	return 0, nil
}

// proofPause is the time between two calls of job.WaitsForUs. Two equal, non-empty results in a row
// prove that the outer command waits for this lockersh: job.WaitsForUs says why.
const proofPause = 100 * time.Millisecond

// watchDeadlock warns if the request is part of a cycle of holds and waiters. The wait goes on,
// because the outer command may have started this lockersh in the background, and may end first.
//
// The exception is a wait that cannot end: there is no --timeout, and the command that has the
// lock certainly waits for this lockersh. Then watchDeadlock returns an error.
func (s *settings) watchDeadlock(ctx context.Context) error {
	var cycle string
	select {
	case cycle = <-s.deadlock:
	case <-ctx.Done():
		return nil
	}
	var held []string
	i := slices.IndexFunc(s.outer, func(h outerHold) bool {
		held, _ = s.locksHeldBy(ctx, h) // if this fails, the hold counts as having none of the locks
		return len(held) == len(s.locker.Locks) || len(held) > 0 && s.locker.All
	})
	if i < 0 {
		fmt.Fprintf(os.Stderr, "lockersh: deadlock: %s; still waiting; use --fail-on-deadlock to end instead\n", cycle)
		return nil
	}
	remedy := "take the lock in one call only"
	if len(held) == len(s.locker.Locks) && s.fitsInto(s.outer[i]) && s.locker.Once == 0 && s.process == 0 && s.batch == nil {
		remedy = "use --reentrant"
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
			fmt.Fprintf(os.Stderr, "lockersh: deadlock: %s; this lockersh runs inside that hold, and would wait forever unless that hold ends first: %s\n", cycle, remedy)
			warned = true
		}
		last = state
		select {
		case <-time.After(proofPause):
		case <-ctx.Done():
			return nil
		}
	}
}
