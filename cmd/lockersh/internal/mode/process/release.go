package process

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"

	"github.com/lockerd/lockerd/cmd/lockersh/internal/call"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/exitcode"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/jobfiles"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/query"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/host/netfs"
	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/internal/rules/request"
	"github.com/lockerd/lockerd/pidprobe"
	"github.com/lockerd/lockerd/transport"
)

// This file has --release, which ends a hold that --for has taken.

// checkWholeRelease returns an error if --take names another amount than the hold has.
func (s *processCall) checkWholeRelease(h locker.HoldInfo) error {
	for _, name := range h.Locks {
		named := cmp.Or(s.Request.Amounts[name].Take, s.Request.Take)
		held := len(request.NumbersOf(h.Numbers, h.Takes, h.Locks, name))
		if len(h.Numbers) == 0 && len(s.Request.Locks) > 1 {
			held = len(h.Locks) // --take has counted names
		}
		if named != 0 && int(named) != held {
			return fmt.Errorf("nothing was released, because --take %d is not what the hold of %s has: a hold ends as a whole, so leave out --take", named, query.ShowNames(h.Locks))
		}
	}
	return nil
}

// neighboursOfProcess is call.Call.ExpectNeighbours for --release, which need not repeat the terms of the hold.
func (s *processCall) neighboursOfProcess() *netfs.Neighbours {
	l, err := locker.New(s.Request)
	if err != nil {
		return nil // the release reports it
	}
	ctx, cancel := context.WithTimeout(context.Background(), query.ExplainTime)
	defer cancel()
	holds, err := query.Holders(ctx, l, s.Request.Locks)
	isPart := func(h locker.HoldInfo) bool { return h.Mode != "exclusive" }
	isChoice := len(s.Request.Locks) > 1 && !s.Request.All
	if err != nil || isChoice || slices.ContainsFunc(holds, isPart) {
		return new(netfs.Neighbours)
	}
	return nil
}

// flushForProcess is the flush of --release. That lockersh does not know the --files of --for, but it has
// inherited the descriptors that the script keeps open.
//
// So it flushes all of these, such as a file that the script has opened with exec 3>>results.
func (s *processCall) flushForProcess() error {
	files := s.Files
	fds, _ := procfs.Self.FDs()
	files.Streams = netfs.Streams(fds...)
	if !files.NeedFlush() {
		return nil
	}
	if len(files.Paths) > 0 {
		files.Neighbours = s.neighboursOfProcess()
	}
	err := files.FlushAll(context.Background()).Err
	if err != nil {
		s.flushFailed = true
		return errors.New(jobfiles.FlushFailure(err))
	}
	return nil
}

// releaseForProcess carries out --release. It never releases a lock that the command line does not
// name, or one that a parallel subshell uses.
func releaseForProcess(s *processCall, p pidprobe.Process) (code int, err error) {
	o := s.Request
	o.Request, o.Secret = requestID(p, o.Locks), secretOf(p) // after a revocation, a node lists only the holds that these prove
	l, err := locker.New(o)
	if err != nil {
		return exitcode.Usage, exitcode.Misuse{Err: err}
	}
	ctx, cancel := context.WithTimeoutCause(context.Background(), call.ReleaseTime, fmt.Errorf("%w has answered within %v", locker.ErrNoServer, call.ReleaseTime))
	defer cancel()
	table, err := l.HostTable(ctx)
	if err != nil {
		return exitcode.Of(err), err
	}
	all := shellHolds(table.Holds, s.Request.Locks)
	holds := s.releasable(all, p)
	if i := slices.IndexFunc(all, func(h shellHold) bool { return h.PID == p.PID }); i >= 0 && len(holds) == 0 {
		return exitcode.Lost, fmt.Errorf("this shell does not hold %s: the subshell %d does, and is still running", query.ShowNames(all[i].Locks), all[i].shell)
	}
	for _, h := range holds {
		if h.Mode != "exclusive" && s.mayBeOrphan(p) {
			return exitcode.Usage, fmt.Errorf("nothing was released: process 1 holds a share of %s, but may only have adopted this lockersh; add --for $$", query.ShowNames(h.Locks))
		}
		if len(query.Without(h.Locks, s.Request.Locks)) > 0 {
			return exitcode.Usage, fmt.Errorf("nothing was released, because --all took %s as one hold: release these locks together, or take them one by one", query.ShowNames(h.Locks))
		}
		err := s.checkWholeRelease(h.HoldInfo)
		if err != nil {
			return exitcode.Usage, err
		}
	}
	missing := s.Request.Locks
	for _, h := range holds {
		asked := s.Request.Locks // they may have been alternatives
		if len(holds) > 1 {
			asked = h.Locks
		}
		switch err := s.relinquish(ctx, h.HoldInfo, requestID(p, asked)); {
		case err == nil:
			missing = query.Without(missing, h.Locks)
		case !errors.Is(err, locker.ErrLost):
			return exitcode.Of(err), err
		}
	}
	if i := slices.IndexFunc(holds, func(h shellHold) bool { return h.Ending != nil }); i >= 0 {
		return exitcode.Lost, fmt.Errorf("the lock %s was lost before its release: %s", query.ShowNames(holds[i].Locks), transport.Printable(holds[i].Ending.Cause))
	}
	if len(missing) == len(s.Request.Locks) || s.Request.All && len(missing) > 0 {
		return exitcode.Lost, fmt.Errorf("process %d does not hold %s", p.PID, query.ShowNames(missing))
	}
	return 0, nil
}

// mayBeOrphan reports whether the parent p may not be the caller. A caller that has ended may have had
// its own share of the lock.
func (s *processCall) mayBeOrphan(p pidprobe.Process) bool {
	self := pidprobe.Process{PID: int32(os.Getpid())}
	return p.PID == 1 && self.PID != 1 && !s.Opt.NamesProcess && !lineage{p, self}.inTurn().has(p.PID)
}

// releasable selects the holds that --release means: those of the nearest calling shell that has
// any. For a caller outside the process p, it selects all holds of p.
func (s *processCall) releasable(all []shellHold, p pidprobe.Process) []shellHold {
	shells := lineage{p}
	if s.Opt.NamesProcess {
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
func (s *processCall) relinquish(ctx context.Context, h locker.HoldInfo, id [16]byte) error {
	o := s.Request
	o.User, o.PID, o.Locks, o.Amounts, o.Request = h.Owner, int(h.PID), h.Locks, nil, id
	holder, err := pidprobe.Lookup(h.PID) // it may be this process: see releasable
	if err == nil {
		o.Secret = secretOf(holder)
	}
	l, err := locker.New(o)
	if err != nil {
		return err
	}
	defer l.Close()
	if !s.Opt.HasStatus {
		return l.Relinquish(ctx)
	}
	status := s.Opt.Status
	if status == 0 && s.flushFailed {
		status = jobfiles.ExitFiles
	}
	return l.RelinquishWith(ctx, status)
}
