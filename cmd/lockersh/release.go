package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/internal/conn/lockers"
	"github.com/lockerd/lockerd/pidprobe"
	"github.com/lockerd/lockerd/transport"
)

// releaseForProcess carries out --release. It never releases a lock that the command line does not
// name, or one that a parallel subshell uses.
func releaseForProcess(s *runState, p pidprobe.Process) (code int, err error) {
	l, err := client.New(s.locker)
	if err != nil {
		return exitUsage, misuse{err}
	}
	ctx, cancel := context.WithTimeoutCause(context.Background(), releaseTime, fmt.Errorf("%w has answered within %v", client.ErrNoServer, releaseTime))
	defer cancel()
	table, err := l.HostTable(ctx)
	if err != nil {
		return exitStatus(err), err
	}
	all := shellHolds(table.Holds, s.locker.Locks)
	holds := s.releasable(all, p)
	if i := slices.IndexFunc(all, func(h shellHold) bool { return h.PID == p.PID }); i >= 0 && len(holds) == 0 {
		return exitLost, fmt.Errorf("this shell does not hold %s: the subshell %d does, and is still running", showNames(all[i].Locks), all[i].shell)
	}
	for _, h := range holds {
		if h.Mode != "exclusive" && s.mayBeOrphan(p) {
			return exitUsage, fmt.Errorf("nothing was released: process 1 holds a share of %s, but may only have adopted this lockersh; add --for $$", showNames(h.Locks))
		}
		if len(without(h.Locks, s.locker.Locks)) > 0 {
			return exitUsage, fmt.Errorf("nothing was released, because --all took %s as one hold: release these locks together, or take them one by one", showNames(h.Locks))
		}
		err := s.checkWholeRelease(h.HoldInfo)
		if err != nil {
			return exitUsage, err
		}
	}
	missing := s.locker.Locks
	for _, h := range holds {
		asked := s.locker.Locks // they may have been alternatives
		if len(holds) > 1 {
			asked = h.Locks
		}
		switch err := s.relinquish(ctx, h.HoldInfo, requestID(p, asked)); {
		case err == nil:
			missing = without(missing, h.Locks)
		case !errors.Is(err, client.ErrLost):
			return exitStatus(err), err
		}
	}
	if i := slices.IndexFunc(holds, func(h shellHold) bool { return h.Ending != nil }); i >= 0 {
		return exitLost, fmt.Errorf("the lock %s was lost before its release: %s", showNames(holds[i].Locks), transport.Printable(holds[i].Ending.Cause))
	}
	if len(missing) == len(s.locker.Locks) || s.locker.All && len(missing) > 0 {
		return exitLost, fmt.Errorf("process %d does not hold %s", p.PID, showNames(missing))
	}
	return 0, nil
}

// mayBeOrphan reports whether the parent p may not be the caller. A caller that has ended may have had
// its own share of the lock.
func (s *runState) mayBeOrphan(p pidprobe.Process) bool {
	self := pidprobe.Process{PID: int32(os.Getpid())}
	return p.PID == 1 && self.PID != 1 && !s.opt.NamesProcess && !lineage{p, self}.inTurn().has(p.PID)
}

// releasable selects the holds that --release means: those of the nearest calling shell that has
// any. For a caller outside the process p, it selects all holds of p.
func (s *runState) releasable(all []shellHold, p pidprobe.Process) []shellHold {
	shells := lineage{p}
	if s.opt.NamesProcess {
		all = slices.DeleteFunc(slices.Clone(all), func(h shellHold) bool { return h.PID != p.PID })
		var inside bool
		if shells, inside = findLineage(p); !inside {
			return all
		}
	}
	// A shell may execute its last command without a fork. That shell has then become this process.
	shells = append(shells, pidprobe.Process{PID: int32(os.Getpid())})
	for _, shell := range slices.Backward(shells) {
		if own := slices.DeleteFunc(slices.Clone(all), func(h shellHold) bool { return h.shell != shell.PID }); len(own) > 0 {
			return own
		}
	}
	return nil
}

// relinquish releases the holds that the owner and process of h have on its locks.
func (s *runState) relinquish(ctx context.Context, h client.HoldInfo, id [16]byte) error {
	o := s.locker
	o.User, o.PID, o.Locks, o.Amounts, o.Request = h.Owner, int(h.PID), h.Locks, nil, id
	l, err := client.New(o)
	if err != nil {
		return err
	}
	defer l.Close()
	if !s.opt.HasStatus {
		return l.Relinquish(ctx)
	}
	status := s.opt.Status
	if status == 0 && s.flushFailed {
		status = exitFiles
	}
	return lockers.RelinquishWith(ctx, l, status)
}
