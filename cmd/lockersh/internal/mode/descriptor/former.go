package descriptor

import (
	"context"
	"fmt"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/cmd/lockersh/internal/call"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/lockfile"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/nested"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/query"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/host/filelock"
	"github.com/lockerd/lockerd/internal/rules/ident"
)

// This file finds the hold that an earlier call has taken for the same descriptor, and carries out -u.

// A formerHold covers the kernel lock that a description already has.
type formerHold struct {
	locker.HoldInfo
	isOuter   bool // it belongs to a job around us, from which the description is inherited
	isCertain bool // no other description can have it, so we may end it
}

// lockOf returns the description's lock, and whether it has one.
func lockOf(f *lockfile.File) (lock filelock.Lock, isLocked bool) {
	entries := f.Locks()
	if len(entries) == 0 {
		return filelock.Lock{}, false
	}
	lock = entries[0].Lock
	if f.Line.Fcntl { // see signDescription
		lock.Taker, _ = unix.FcntlInt(uintptr(f.FD), unix.F_GETOWN, 0)
	}
	return lock, true
}

// signDescription notes the keeper of a lock of fcntl(2), for which the kernel lists no process. The owner of a
// description has no effect without O_ASYNC.
func signDescription(f *lockfile.File, keeper int) {
	if f.Line.Fcntl {
		_, _ = unix.FcntlInt(uintptr(f.FD), unix.F_SETOWN, keeper) // then a later call takes the lock anew
	}
}

// findFormer returns nil if no hold covers the lock, as after a call of flock itself, or after a break.
func findFormer(ctx context.Context, s *call.Call, lock filelock.Lock) (*formerHold, error) {
	l, err := locker.New(s.Request)
	if err != nil {
		return nil, err
	}
	defer l.Close()
	holds, err := query.Holders(ctx, l, s.Request.Locks)
	var found *formerHold
	for _, h := range holds {
		file := ident.LockedFileOf(h.Owner)
		isOfFile := call.IsOfThisHost(h) && filelock.Lock{File: file}.Matches(filelock.Entry{Lock: lock})
		switch {
		case h.Ending != nil, h.ReturnIn != 0, !slices.Contains(h.Locks, s.Request.Locks[0]):
		case isOfFile && int(h.PID) == lock.Taker:
			return &formerHold{HoldInfo: h, isCertain: true}, nil
		case isOfFile && lock.Taker == 0 && call.HasLostKeeper(h): // the kernel no longer shows the pid
			found = &formerHold{HoldInfo: h, isCertain: h.Mode == nested.Exclusive}
		case found == nil && slices.ContainsFunc(s.Outer, func(o nested.Hold) bool { return o.Fence == h.Fence }):
			found = &formerHold{HoldInfo: h, isOuter: true}
		}
	}
	return found, err
}

// release ends a hold whose kernel lock we have just ended. h may be nil.
func (h *formerHold) release(ctx context.Context, s *call.Call) {
	if h != nil && h.isCertain {
		s.ReleaseForKeeper(ctx, h.HoldInfo)
	}
}

// unlockTime is how long -u waits for the cluster. The keeper releases the hold anyway.
const unlockTime = 2 * time.Second

// unlock carries out -u. It waits for the release, so that the script's next command finds the lock free on any host.
func unlock(f *lockfile.File) (code int, err error) {
	lock, wasLocked := lockOf(f)
	err = f.Line.Try(f.FD)
	if err != nil {
		return lockfile.StatusOf(err), fmt.Errorf("cannot unlock %s: %w", f, err)
	}
	if !wasLocked || len(f.Locks()) > 0 {
		return 0, nil
	}
	s, _, err := call.ForFile(f, false)
	if err != nil {
		return 0, nil
	}
	s.Request.ConnectTries = 1
	ctx, cancel := context.WithTimeout(context.Background(), unlockTime)
	defer cancel()
	former, _ := findFormer(ctx, s, lock)
	former.release(ctx, s)
	return 0, nil
}
