package main

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"slices"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/job"
	"github.com/lockerd/lockerd/pidprobe"
)

// lockForProcess takes the lock for a process that runs already. That process holds the lock
// until it ends. With --release, lockForProcess releases the process's lock instead.
func lockForProcess(s *settings) (code int, err error) {
	p, err := pidprobe.Lookup(s.process)
	if err != nil {
		return exitUsage, err
	}
	if isThread(s.process) {
		return exitUsage, fmt.Errorf("--for %d: this is the number of a thread; give the pid of its process", s.process)
	}
	s.locker.PID = int(s.process)
	if s.release {
		return releaseForProcess(s)
	}
	signals := job.Notify()
	s.locker.Request = requestID(p, s.locker.Locks)
	l, err := client.New(s.locker)
	if err != nil {
		return exitUsage, misuse{err}
	}
	// An earlier lockersh may have taken the lock for this process. If we fail, that hold must
	// stay, because the process relies on it.
	earlier, code, err := earlierFences(l, s.locker.WaitLimit, signals)
	if err != nil {
		return code, err
	}
	// Suppose the process already has a hold with a time limit, and no node watches the process.
	// Our request has the same id as the earlier one, so it updates that hold. Without --hold, it
	// would remove the limit, and the hold would never end. The check for a node further below would
	// come too late, so check here too. Ignore errors other than ErrElsewhere: awaitLock retries,
	// and reports its own errors.
	if len(earlier) > 0 && s.locker.HoldLimit == client.NoLimit {
		ctx, cancel := context.WithTimeout(context.Background(), anchorTime)
		defer cancel()
		if err := l.CheckAnchor(ctx, earlier[0]); errors.Is(err, client.ErrElsewhere) {
			return exitUnavailable, unwatched(s.process, err)
		}
	}
	if code, err := s.awaitLock(l, signals, nil, earlier); err != nil {
		return code, err
	}
	defer func() {
		if err != nil {
			releaseNew(l, earlier)
		} else {
			_ = l.Close() // the process keeps the lock
		}
	}()
	// Check that a node on this host watches the process, by asking for an anchor (see takeAnchor),
	// which only such a node grants. A node on another host cannot see the process exit, and would
	// never release the lock.
	ctx, cancel := context.WithTimeout(context.Background(), anchorTime)
	defer cancel()
	anchor, anchorErr := l.Anchor(ctx)
	switch {
	case anchorErr == nil:
		anchor.Close()
	case errors.Is(anchorErr, client.ErrElsewhere) && s.locker.HoldLimit != client.NoLimit:
		// The lock then ends when the time of --hold has passed.
	default:
		return exitUnavailable, unwatched(s.process, anchorErr)
	}
	if pidprobe.Check(p) == pidprobe.Dead {
		return exitLost, fmt.Errorf("process %d has ended", s.process)
	}
	if err := writeFence(s.fenceFD, l.Fence()); err != nil {
		return exitInternal, err
	}
	return 0, nil
}

// unwatched returns the error for a process that no node watches.
func unwatched(pid int32, cause error) error {
	return fmt.Errorf("the cluster would not notice the end of process %d: %w; run lockerd on this host, or limit the hold with --hold", pid, cause)
}

// earlierFences returns the fences of the holds that the process has already. If a signal
// arrives, it stops waiting for the server's answer, and returns an error.
func earlierFences(l *client.Locker, limit time.Duration, signals <-chan os.Signal) (fences []uint64, code int, err error) {
	ctx, cancel := withWaitLimit(limit)
	defer cancel()
	answer := make(chan error, 1)
	go func() {
		var err error
		fences, err = l.HeldFences(ctx)
		answer <- err
	}()
	select {
	case err := <-answer:
		return fences, exitStatus(err), err
	case sig := <-signals:
		cancel()
		<-answer
		return nil, 0, signalled(sig.(syscall.Signal))
	}
}

// releaseNew releases the hold, unless an earlier lockersh took it for the process. The parameter
// earlier lists the fences of the holds that the process had before this lockersh started.
func releaseNew(l *client.Locker, earlier []uint64) {
	if slices.Contains(earlier, l.Fence()) {
		_ = l.Close() // this does not end the hold
		return
	}
	release(l)
}

// requestID returns an id that is always the same for one process and the same locks. So a
// repeated request returns the existing hold.
func requestID(p pidprobe.Process, locks []string) (id [16]byte) {
	text := fmt.Sprintf("%d %d %s %q", p.PID, p.Start, p.Boot, slices.Sorted(slices.Values(locks)))
	sum := sha256.Sum256([]byte(text))
	copy(id[:], sum[:])
	return id
}

func releaseForProcess(s *settings) (code int, err error) {
	l, err := client.New(s.locker)
	if err != nil {
		return exitUsage, misuse{err}
	}
	ctx, cancel := context.WithTimeoutCause(context.Background(), releaseTime, fmt.Errorf("%w has answered within %v", client.ErrNoServer, releaseTime))
	defer cancel()
	err = l.Relinquish(ctx)
	if errors.Is(err, client.ErrLost) {
		return exitLost, fmt.Errorf("process %d does not hold %s", s.process, s.shownNames())
	}
	return exitStatus(err), err
}
