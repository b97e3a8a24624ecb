package simulation

import (
	"context"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/internal/holding/holder"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
)

// fateWrites are the writes of a command to its file server. While that is out of reach, they wait in the kernel,
// and no pause or kill takes them back.
type fateWrites struct {
	from    time.Time // the command opens its file then, or as soon as it runs after that time; zero means never
	opened  time.Time
	seen    bool // the file was open so briefly that only one process has seen it
	pending bool
	noted   bool // the cluster has confirmed that they keep the lock of a killed job
	flushed bool // by the job itself, after its work
	synced  bool // the node of its host has synced after the death of the hold's process

	memo string // see keep.Processes
}

const fateFile = "/nfs/data"

// settleWrites needs f.mu, like writesMustPin.
func (j *fateJob) settleWrites() {
	w, h := &j.work.writes, j.host
	if w.opened.IsZero() && !w.from.IsZero() && !time.Now().Before(w.from) && j.works() {
		h.note(j.lock, "%s opens its file", j)
		w.opened = time.Now()
		j.fileOpened.set()
	}
	outOfReach := h.filerHangs > 0 || h.brokenLinks() >= fateServers-1
	w.pending = outOfReach && (w.pending || !w.opened.IsZero() && j.works())
}

func (j *fateJob) writesMustPin() bool {
	known := j.has("files") || j.work.writes.seen
	return known && j.failover && !j.terms.AcceptsLateWrites
}

func (h *fateHandle) AwaitWrites(ctx context.Context) (holder.WritesSeen, bool) {
	j, isFirst := h.job, false
	select {
	case <-j.fileOpened:
		h.process.do(func() { isFirst = !j.work.writes.seen })
	case <-ctx.Done():
	}
	if isFirst && h.Memo() != "" { // a process that has just continued renews before its next look
		_ = ctxtime.Sleep(ctx, time.Second)
	}
	if !isFirst {
		<-ctx.Done()
	}
	return holder.WritesSeen{Path: fateFile}, isFirst
}

func (h *fateHandle) SetMemo(path string) { h.process.do(func() { h.job.work.writes.memo = path }) }

func (h *fateHandle) Memo() (path string) {
	h.process.do(func() { path = h.job.work.writes.memo })
	return path
}

func (h *fateHandle) flush(ctx context.Context, _ holder.Flush) holder.Flushed {
	h.process.await(ctx, func() bool {
		hangs := h.job.beside && h.job.host.filerHangs > 0 // the model does not follow the writes of such a job
		return !h.job.work.writes.pending && !hangs
	})
	var flushed holder.Flushed
	h.process.do(func() {
		h.job.work.writes.flushed = !h.job.work.writes.pending
		isAbandoned := ctx.Err() != nil && h.job.beside && h.job.host.filerHangs > 0
		h.job.flushFailed = h.job.flushFailed || isAbandoned
		if j := h.job; j.host.filerIsFull > 0 && (j.beside || !j.work.writes.opened.IsZero()) {
			j.flushFailed, flushed.Err = true, syscall.ENOSPC
		}
	})
	return flushed
}
