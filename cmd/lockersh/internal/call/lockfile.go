package call

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/lockerd/lockerd/cmd/lockersh/internal/exitcode"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/jobfiles"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/lockfile"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/outlet"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/query"
	"github.com/lockerd/lockerd/internal/holding/keep"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/host/filelock"
	"github.com/lockerd/lockerd/internal/job"
	"github.com/lockerd/lockerd/internal/rules/birth"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
	"github.com/lockerd/lockerd/internal/rules/ident"
	"github.com/lockerd/lockerd/internal/settings/clientconfig"
	"github.com/lockerd/lockerd/pidprobe"
	"github.com/lockerd/lockerd/transport"
)

// This file has what a call of dflock adds to the wait: the kernel's lock of its file, and a look at holds that are about to end.

// ForFile returns the call of dflock for an open file. For terminal, see options.Parse. After an error, it returns the exit status.
func ForFile(f *lockfile.File, terminal bool) (s *Call, code int, err error) {
	name, err := f.Name()
	if err != nil {
		return nil, lockfile.StatusBadFile, err
	}
	opt, err := f.Line.Options(name, terminal)
	if err != nil {
		return nil, exitcode.Usage, err
	}
	clientconfig.Pin(opt.Config) // for the rest of the process: the helpers of the job must find the same hold
	s = New(&opt, f.Began)
	s.File, s.Command.Flock = f, new(job.Flock)
	if !f.Line.Close {
		s.Command.Flock.Descriptor = f.FD
	}
	s.Request.Within = s.enclosingFence()
	s.Begin()
	return s, 0, nil
}

// enclosingFence returns the hold of lockfile.File.Enclosing, or 0. As a step of that hold, the call passes a drain,
// which would otherwise wait for a script that waits for the drain.
func (s *Call) enclosingFence() uint64 {
	if s.File.Enclosing == 0 {
		return 0
	}
	l, err := locker.New(s.Request)
	if err != nil {
		return 0 // the request reports it
	}
	defer l.Close()
	ctx, cancel := context.WithTimeout(context.Background(), query.ExplainTime)
	defer cancel()
	table, _ := l.HostTable(ctx) // likewise
	for _, h := range table.Holds {
		if IsOfThisHost(h) && int(h.PID) == s.File.Enclosing {
			return h.Fence
		}
	}
	return 0
}

// LockFile takes the kernel's lock after the grant of l. It does nothing in lockersh.
func (s *Call) LockFile(l *locker.Locker, signals <-chan os.Signal) *keep.Failure {
	if s.File == nil {
		return nil
	}
	ctx, stop := jobfiles.UntilSignal(context.Background(), signals)
	err := s.AwaitFile(ctx, l)
	interruption := stop()
	switch {
	case interruption != nil:
		return exitcode.Failure(exitcode.Cancelled, interruption)
	case err != nil && !filelock.IsUnsupported(err):
		return exitcode.Failure(s.FileFailure(err))
	}
	if locks := s.File.Locks(); len(locks) > 0 {
		s.Command.Flock.Locked = locks[0].File
	}
	if s.File.Line.Verbose {
		fmt.Fprintf(outlet.Stdout(), "%sdflock: running %s\n", s.FileNews(), transport.Printable(s.Command.Argv[0]))
	}
	return nil
}

// lossInterval is the time between two looks whether the hold has ended during the wait for the file.
const lossInterval = 200 * time.Millisecond

// AwaitFile is lockfile.File.Lock, which the loss of l ends too.
func (s *Call) AwaitFile(ctx context.Context, l *locker.Locker) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	go func() {
		for ctxtime.Sleep(ctx, lossInterval) == nil {
			if !l.Locked() {
				cancel(fmt.Errorf("%w before the work had begun", locker.ErrLost))
			}
		}
	}()
	return s.File.Lock(ctx)
}

// FileFailure translates an error of AwaitFile.
func (s *Call) FileFailure(err error) (code int, _ error) {
	switch {
	case errors.Is(err, filelock.ErrBusy):
		return s.Opt.BusyStatus, exitcode.Busy{Err: err}
	case errors.Is(err, locker.ErrLost):
		return exitcode.Lost, err
	}
	return lockfile.StatusOf(err), fmt.Errorf("cannot lock %s: %w", s.File, err)
}

// FileNews returns the line of dflock --verbose for a call that has its lock.
func (s *Call) FileNews() string {
	return fmt.Sprintf("dflock: got the lock %s after %.6f seconds\n", s.ShownNames(), time.Since(s.File.Began).Seconds())
}

// EndWithFile is End for dflock.
func (s *Call) EndWithFile(code int, err error) int {
	if s.File.Line.Verbose && errors.As(err, new(exitcode.Busy)) {
		fmt.Fprintf(outlet.Stderr(), "dflock: the lock %s is busy\n", s.ShownNames())
	}
	return s.End(code, err)
}

// A hold ends a moment after its kernel lock. A call that finds only the file free therefore waits for that release:
// for releaseLag on the holder's host, and for remoteLag elsewhere, where the file may be another one.
const (
	releaseLag = 2 * time.Second
	remoteLag  = 100 * time.Millisecond
)

// pastEndedHolds repeats a try that has only failed because a release was on its way.
func (s *Call) pastEndedHolds(l *locker.Locker, lock func(context.Context) error) func(context.Context) error {
	return func(ctx context.Context) error {
		err := lock(ctx)
		if !errors.Is(err, locker.ErrBusy) {
			return err
		}
		ended := s.awaitReleases(ctx, l)
		if !ended {
			return err
		}
		return lock(ctx)
	}
}

// awaitReleases reports whether no other hold is in the way any more.
func (s *Call) awaitReleases(ctx context.Context, l *locker.Locker) bool {
	ctx, cancel := context.WithTimeout(ctx, releaseLag)
	defer cancel()
	began := time.Now()
	for pause := time.Millisecond; s.File.IsFree(); pause = min(2*pause, remoteLag/2) {
		holds, err := query.Holders(ctx, l, s.Request.Locks)
		if err != nil {
			return false
		}
		isFree := true
		for _, h := range holds {
			if !s.conflictsWith(h, l) {
				continue
			}
			hasKeeper := ident.LockedFileOf(h.Owner) != ident.LockedFile{}
			if !IsOfThisHost(h) && (!hasKeeper || time.Since(began) > remoteLag) {
				return false
			}
			s.releaseIfAbandoned(ctx, h)
			isFree = false
		}
		if isFree {
			return true
		}
		_ = ctxtime.Sleep(ctx, pause) // the next question fails too
	}
	return false
}

func (s *Call) conflictsWith(h locker.HoldInfo, l *locker.Locker) bool {
	return h.Lock == s.Request.Locks[0] && h.Owner != l.User() && !(s.Request.Shared && h.Mode == "shared")
}

// IsOfThisHost reports whether the process of a hold runs in our boot and pid namespace.
func IsOfThisHost(h locker.HoldInfo) bool { return birth.Parse(h.Birth).In(pidprobe.Here()) }

// HasLostKeeper reports whether it is certain that the process of a hold of this host has ended.
func HasLostKeeper(h locker.HoldInfo) bool {
	return IsOfThisHost(h) && pidprobe.Check(pidprobe.Process{PID: h.PID, Start: birth.Parse(h.Birth).Start}) == pidprobe.Dead
}

// releaseIfAbandoned ends the hold of a descriptor whose keeper and kernel lock have both ended. On a host without a
// node, or with one that cannot see the lock, nothing else would.
func (s *Call) releaseIfAbandoned(ctx context.Context, h locker.HoldInfo) {
	theirs := ident.LockedFileOf(h.Owner)
	if theirs == (ident.LockedFile{}) || !HasLostKeeper(h) {
		return
	}
	ours, _ := filelock.Identify(s.File.FD, theirs.Fcntl)
	ended := ours == theirs && filelock.Request{Mode: filelock.Exclusive, Fcntl: theirs.Fcntl}.Test(s.File.Probe()) == nil
	if !ended {
		ended, _ = filelock.Lock{File: theirs, Taker: int(h.PID)}.HasEnded()
	}
	if ended {
		s.ReleaseForKeeper(ctx, h)
	}
}

// ReleaseForKeeper ends a hold whose kernel lock has certainly ended. If the cluster refuses that, as to another user,
// the keeper or its node does it later.
func (s *Call) ReleaseForKeeper(ctx context.Context, h locker.HoldInfo) {
	o := s.Request
	o.User, o.PID, o.Hooks, o.Tied = h.Owner, int(h.PID), locker.Hooks{}, false
	l, err := locker.New(o)
	if err != nil {
		return
	}
	defer l.Close()
	_ = l.Relinquish(ctx)
}

// The pause between two looks for abandoned holds doubles from firstLook to lastLook.
const (
	firstLook = time.Second
	lastLook  = time.Minute
)

// watchFileWait runs during the wait in the cluster. It ends a wait of -w that is shorter than Request.WaitLimit.
func (s *Call) watchFileWait(ctx context.Context, l *locker.Locker) error {
	if wait := s.File.Line.Wait; wait > 0 && wait < s.Request.WaitLimit {
		end, _ := s.File.Deadline()
		for pause := time.Until(end); ctxtime.Sleep(ctx, pause) == nil; pause = remoteLag / 10 {
			if l.InQueue() && !s.awaitReleases(ctx, l) && ctx.Err() == nil {
				return exitcode.Busy{Err: locker.ErrTimeout}
			}
		}
	}
	for pause := firstLook; ctxtime.Sleep(ctx, pause) == nil; pause = min(2*pause, lastLook) {
		holds, _ := l.Obstacles()
		for _, h := range holds {
			s.releaseIfAbandoned(ctx, h)
		}
	}
	return nil
}
