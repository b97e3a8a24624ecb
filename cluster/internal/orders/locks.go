package orders

import (
	"context"
	"crypto/rand"
	"fmt"
	"slices"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/liveness"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
	"github.com/lockerd/lockerd/pidprobe"
)

// TaskLocks gives an executor access to the lock table for one task.
type TaskLocks struct {
	Table Table
	By    string // the user who gave the order
}

// Table is the lock table as executors use it.
type Table interface {
	TaskHolds(ctx context.Context, q HoldQuery) ([]TaskHold, error)
	Submit(ctx context.Context, c schema.Command) (schema.Result, error)
	Host() string // this host's name, as its clients send it
	Place() liveness.Place
	Closed() bool // the node has stopped, and answers no more requests
}

// TaskHold describes a hold to an executor.
type TaskHold struct {
	Fence     uint64
	Locks     []string
	Owner     string
	Mode      string
	Host      string
	PID       int
	Start     uint64 // start time of the process, in clock ticks since boot; 0 if not known
	Here      bool   // the process is in this node's pid namespace, or from an earlier boot of this host
	Over      bool   // the process is from an earlier boot of this host, and so has ended
	Suspended bool
	By        string // the user who suspended it
	Context   string // if suspended: where its job is stored
	ContextID string // if suspended: id of the file that holds the job
	Job       uint64 // if suspended: the fence that the hold had when the job was stored
	Ended     bool   // the job is known to have ended
	Resumed   bool   // the hold was resumed, and TaskLocks.Runs has not confirmed yet that its process runs
	// The hold's failover time, and its notice before a break. A suspended hold has those that it will get back.
	Failover, Notice time.Duration
	PinnedBy         string // what keeps the hold from failing over, or ""
	WritesTo         string // the path, if writes to a network file system do that
}

// HoldQuery selects the holds of Lock, or else those with Owner and ID, or else those of the processes at Place.
type HoldQuery struct {
	Place       liveness.Place // of the executor
	Lock, Owner string
	ID          schema.RequestID
}

// Selects reports whether the query asks for the hold.
func (q HoldQuery) Selects(h *schema.Hold) bool {
	switch {
	case q.Lock != "":
		return slices.Contains(h.Locks, q.Lock)
	case q.Owner != "":
		return h.Owner == q.Owner && h.ID == q.ID
	}
	return q.isHere(h)
}

func (q HoldQuery) isHere(h *schema.Hold) bool {
	return q.Place.Counts(h.Process) || q.Place.Outlived(h.Process)
}

// Describe describes a hold to the executor that asks.
func (q HoldQuery) Describe(h *schema.Hold) TaskHold {
	i := TaskHold{
		Fence: uint64(h.Fence), Locks: h.Locks, Owner: h.Owner, Mode: h.Mode.String(),
		Host: h.Process.Host, PID: int(h.Process.PID), Start: h.Process.Start, Here: q.isHere(h),
		Over: q.Place.Outlived(h.Process), Resumed: h.Resumed != nil, PinnedBy: h.PinnedBy(), WritesTo: h.Facts().PinPath(),
	}
	failover, notice := h.Failover, h.Notice
	if s := h.Suspended; s != nil {
		failover, notice = h.Details().SavedFailover, h.Details().SavedNotice
		i.Suspended, i.By, i.Context, i.ContextID, i.Job, i.Ended = true, s.By, s.Context, s.ContextID, uint64(s.Job), s.Ended
	}
	i.Failover, i.Notice = time.Duration(failover)*time.Millisecond, time.Duration(notice)*time.Millisecond
	return i
}

// Holds returns the holds of a lock. If lock is "", it returns the holds of this host's
// processes.
func (l *TaskLocks) Holds(ctx context.Context, lock string) ([]TaskHold, error) {
	return l.find(ctx, HoldQuery{Lock: lock})
}

func (l *TaskLocks) find(ctx context.Context, q HoldQuery) ([]TaskHold, error) {
	q.Place = l.Table.Place()
	list, err := l.Table.TaskHolds(ctx, q)
	if err != nil {
		return nil, fmt.Errorf("read the lock table: %w", err)
	}
	return list, nil
}

// Suspend tells the lock table to keep a hold while its job is stored in a file. id identifies
// that file. If the error is an [api.Refusal], this call has not suspended the hold: the
// hold is over, or it is already suspended by another user or for another file. After any
// other error, the outcome is unknown, and Suspend may be called again.
func (l *TaskLocks) Suspend(ctx context.Context, fence uint64, file, id string) error {
	return l.submitChecked(ctx, fence, schema.Suspend{Fence: schema.Fence(fence), By: l.By, Context: file, ContextID: id})
}

// Ended tells the table that the job of a suspended hold no longer runs, so that another node
// may resume the hold. Pass a hold from [TaskLocks.Holds]. For a hold that this task itself has
// suspended, Fence, Context and ContextID are enough.
func (l *TaskLocks) Ended(ctx context.Context, h TaskHold) error {
	by := l.By
	if h.By != "" {
		by = h.By
	}
	return l.submitChecked(ctx, h.Fence, schema.Suspend{
		Fence: schema.Fence(h.Fence), By: by, Context: h.Context, ContextID: h.ContextID, Ended: true,
	})
}

// Runs tells the table that the process of a resumed hold now runs. If the process ends between
// [TaskLocks.Resume] and this call, the table suspends the hold again.
func (l *TaskLocks) Runs(ctx context.Context, fence uint64, pid int) error {
	return l.submitChecked(ctx, fence, schema.Renew{Owner: l.restartOwner(pid), Fence: schema.Fence(fence)})
}

// restartOwner returns the owner for the hold of a restarted job.
func (l *TaskLocks) restartOwner(pid int) string {
	return fmt.Sprintf("%s_%d_restart", l.Table.Host(), pid)
}

// submitChecked proposes a command whose result is only success or refusal.
func (l *TaskLocks) submitChecked(ctx context.Context, fence uint64, c schema.Command) error {
	res, err := l.submitUntilAnswered(ctx, c)
	switch {
	case err != nil:
		return err
	case res.Code == schema.NotHeld:
		return api.Refusal(fmt.Sprintf("the hold with fence %d is over", fence))
	case res.Code == schema.Refused:
		return api.Refusal(res.Reason)
	}
	return nil
}

// Resume gives a suspended hold to a process of this host, and returns the hold's new fence.
// The process was restored from the file that id identifies. If the error is an
// [api.Refusal], the process does not get the hold. After any other error, the outcome
// is unknown.
func (l *TaskLocks) Resume(ctx context.Context, fence uint64, id string, pid int) (uint64, error) {
	p, err := pidprobe.Identify(pidprobe.Process{Host: l.Table.Host(), PID: int32(pid)})
	if err != nil {
		return 0, fmt.Errorf("identify process %d: %w", pid, err)
	}
	c := schema.Resume{
		Fence: schema.Fence(fence), ContextID: id, By: l.By, Owner: l.restartOwner(pid),
		Process: schema.Process{Host: l.Table.Host(), PID: int32(pid), Start: p.Start, Boot: pidprobe.Here()}, Autounlock: true,
	}
	rand.Read(c.ID[:])
	res, err := l.submitUntilAnswered(ctx, c)
	switch {
	case err != nil:
		return 0, err
	case res.Code == schema.Granted:
		return uint64(res.Fence), nil
	case res.Code != schema.NotHeld:
		return 0, api.Refusal(res.Reason)
	}
	// NotHeld may be the answer to a retry: the first attempt succeeded, but its answer was lost.
	// In that case, the process already has the hold.
	own, err := l.find(ctx, HoldQuery{Owner: c.Owner, ID: c.ID})
	switch {
	case err != nil:
		return 0, err
	case len(own) > 0:
		return own[0].Fence, nil
	}
	return 0, api.Refusal(fmt.Sprintf("the hold with fence %d is over", fence))
}

// submitUntilAnswered proposes a command until it is answered, or ctx ends.
func (l *TaskLocks) submitUntilAnswered(ctx context.Context, c schema.Command) (schema.Result, error) {
	for {
		res, err := l.Table.Submit(ctx, c)
		if err == nil {
			return res, nil
		}
		if ctx.Err() != nil || l.Table.Closed() {
			return res, fmt.Errorf("no answer from the cluster: %w", err)
		}
		_ = ctxtime.Sleep(ctx, submitPause)
	}
}
