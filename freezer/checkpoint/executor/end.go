package executor

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/freezer/checkpoint"
	"github.com/lockerd/lockerd/internal/host/procfs"
)

// pollInterval is the pause between two checks when we have to poll.
const pollInterval = 100 * time.Millisecond

// suspension describes a checkpoint that suspends the job's lock.
type suspension struct {
	order    uint64
	locks    Locks
	hold     *Hold
	file     string
	manifest *checkpoint.Manifest
	kept     bool // the table has suspended the lock
}

// suspend asks the table to suspend the lock, and to keep it for the job's file. The job is
// frozen, and its file is complete.
func (x *Executor) suspend(ctx context.Context, s *suspension) error {
	// Check again for a second hold: the job may have taken one since the order was prepared.
	pids := lockershAbove(s.manifest.Root)
	for _, p := range s.manifest.Processes {
		pids = append(pids, p.PID)
	}
	holds, err := holdsOf(ctx, s.locks, pids)
	if err == nil {
		err = checkOnlyHold(holds, s.hold)
	}
	if err != nil {
		return s.discardFile(err)
	}
	answer := make(chan error, 1)
	x.work.Go(func() { answer <- s.locks.Suspend(x.ctx, s.hold.Fence, s.file, s.manifest.ID) })
	select {
	case err = <-answer:
		if err == nil {
			s.kept = true
			return nil
		}
		if s.locks.Refused(err) {
			return s.discardFile(err)
		}
	case <-ctx.Done():
		err = context.Cause(ctx)
		// The checkpoint fails, so the job continues. If the table suspends the lock later, the job must be ended.
		x.work.Go(func() {
			if err := <-answer; err == nil {
				x.log("the lock was suspended after the order had ended: ending the job", "order", s.order, "locks", s.hold.Locks, "file", s.file)
				x.endJob(x.ctx, s)
			}
		})
	}
	return fmt.Errorf("the job runs on, and %s is complete; but the table has not answered, and if it suspends the lock later, the job will be ended: %w", s.file, err)
}

// discardFile removes the file. The error that it returns says that the job runs on, and why
// the lock was not suspended. It is called only if the lock was certainly not suspended.
func (s *suspension) discardFile(err error) error {
	if e := os.Remove(s.file); e != nil {
		err = fmt.Errorf("%w; also, %s cannot be removed: %w", err, s.file, e)
	}
	return fmt.Errorf("the job runs on: %w", err)
}

// endJob kills all processes of the job that still run, and then tells the table.
func (x *Executor) endJob(ctx context.Context, s *suspension) {
	err := killJob(ctx, s.manifest)
	if err == nil {
		h := *s.hold
		h.Context, h.ContextID = s.file, s.manifest.ID
		err = s.locks.Ended(ctx, h)
	}
	if err != nil {
		x.log("no process can get the suspended lock yet, because the job may still run, or the cluster could not record its end",
			"order", s.order, "locks", s.hold.Locks, "file", s.file, "error", err)
	}
}

// checkOnlyHold returns an error if the job has any hold other than the given one. Only one
// hold can be kept for a job, so the others would be lost.
func checkOnlyHold(holds []Hold, hold *Hold) error {
	for _, h := range holds {
		if h.Fence != hold.Fence {
			return fmt.Errorf("the job also holds %s (process %d, fence %d), beside %s: only one hold can be kept for a job; release the other one, or take both in one hold (lockersh --all)",
				strings.Join(h.Locks, " "), h.PID, h.Fence, strings.Join(hold.Locks, " "))
		}
	}
	return nil
}

// Recover finishes the work that an earlier executor left undone. It ends jobs that still run
// although their locks are suspended. It tells the table about restarted jobs that run. It removes
// the copies of jobs' memory that killed executors have left on the disk.
func (x *Executor) Recover(ctx context.Context, locks Locks) {
	x.work.Go(x.sweep)
	holds, err := locks.Holds(ctx, "")
	for err != nil {
		select {
		case <-ctx.Done():
			return
		case <-time.After(pollInterval):
			holds, err = locks.Holds(ctx, "")
		}
	}
	var resumed []Hold
	for _, h := range holds {
		switch {
		case h.Suspended && !h.Ended:
			if err := finishSuspension(ctx, locks, h); err != nil && ctx.Err() == nil {
				x.log("no process can get a suspended lock, because it is unknown whether its job has ended: make sure that it has, and break the lock with lockctl break --fence",
					"locks", h.Locks, "fence", h.Fence, "file", h.Context, "error", err)
			}
		case h.Resumed && !h.Over:
			resumed = append(resumed, h)
		}
	}
	// Poll until each restarted job runs or has ended, because one look is not enough. Suppose that
	// the earlier executor told the job's parent (see AtParent) to let the job run, and then died.
	// The job is still stopped for a moment, but is about to run.
	for len(resumed) > 0 && ctx.Err() == nil {
		resumed = slices.DeleteFunc(resumed, func(h Hold) bool { return x.reportIfRunning(ctx, locks, h) })
		select {
		case <-ctx.Done():
		case <-time.After(pollInterval):
		}
	}
}

// reportIfRunning returns true if a restarted job runs or has ended, and false while the job
// is still stopped. If the job runs, reportIfRunning tells the table. The table notices by
// itself that a job has ended, and lockersh reports a job that has a shepherd.
func (x *Executor) reportIfRunning(ctx context.Context, locks Locks, h Hold) bool {
	switch exists, running := jobState(h.PID, h.Start); {
	case !exists, procfs.Of(h.PID).Argv0() == procfs.ShepherdName:
		return true
	case !running:
		return false
	}
	if err := locks.Runs(ctx, h.Fence, h.PID); err != nil && ctx.Err() == nil {
		x.log("a restarted job runs, but the table cannot record that", "locks", h.Locks, "fence", h.Fence, "error", err)
	}
	return true
}

// finishSuspension ends the job of a suspended hold.
func finishSuspension(ctx context.Context, locks Locks, h Hold) error {
	if h.Over { // the hold is from an earlier boot, so its job has ended
		return locks.Ended(ctx, h)
	}
	// We are about to kill the processes that the file lists. So first make sure that this host
	// wrote the file, for this hold, and since its last boot.
	st, err := os.Lstat(h.Context)
	if err != nil {
		return err
	}
	if s, ok := st.Sys().(*syscall.Stat_t); !ok || !st.Mode().IsRegular() || st.Mode()&0o022 != 0 || int(s.Uid) != os.Geteuid() {
		return fmt.Errorf("%s could have been written by another user", h.Context)
	}
	m, err := inspect(h.Context)
	if err != nil {
		return err
	}
	if m.ID != h.ContextID || !slices.ContainsFunc(m.Locks, func(l checkpoint.Lock) bool { return l.Fence == h.Job }) {
		return fmt.Errorf("%s is a checkpoint of another job, or another checkpoint of this job", h.Context)
	}
	boot, err := checkpoint.Boot()
	if err != nil {
		return fmt.Errorf("check whether %s was written since the last start of this host: %w", h.Context, err)
	}
	if boot != m.Boot {
		return fmt.Errorf("%s was written before the last start of this host", h.Context)
	}
	if err := killJob(ctx, m); err != nil {
		return err
	}
	return locks.Ended(ctx, h)
}

// jobState reports whether a process exists, and whether it is running, that is, not stopped. If
// start is not 0 and differs from the process's start time, the pid was reused, and exists is
// false.
//
// pid may be a stage: the helper process that restores a job and is its parent. A stage counts as
// running only if it has children, and they are running too.
func jobState(pid int, start uint64) (exists, running bool) {
	if now, err := startOf(pid); err != nil || start != 0 && now != start {
		return false, false
	}
	all := []int{pid}
	if procfs.Of(pid).Argv0() == checkpoint.StageName {
		below := procfs.Of(pid).Children()
		if len(below) == 0 {
			return true, false
		}
		all = append(all, below...)
	}
	for i, p := range all {
		switch liveStateOf(p) {
		case 0:
			return i > 0, false
		case 'T', 't':
			return true, false
		}
	}
	return true, true
}
