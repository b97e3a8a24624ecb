package simulation

import (
	"context"
	"time"

	"github.com/lockerd/lockerd/internal/holding/holder"
)

// fateWrites are the writes of a command to its file server. While that is out of reach, they wait in the kernel,
// and no pause or kill takes them back.
type fateWrites struct {
	from    time.Time // the command opens its file then, or as soon as it runs after that time; zero means never
	opened  time.Time
	seen    bool // the file was open so briefly that only one process has seen it
	pending bool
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
	known := j.has("files") || j.work.writes.seen && hasNode(j)
	return known && j.failover && !j.terms.AcceptsLateWrites
}

func (h *fateHandle) AwaitWrites(ctx context.Context) (holder.WritesSeen, bool) {
	j, isFirst := h.job, false
	select {
	case <-j.fileOpened:
		h.process.do(func() { isFirst = !j.work.writes.seen })
	case <-ctx.Done():
	}
	if !isFirst {
		<-ctx.Done()
	}
	return holder.WritesSeen{Path: fateFile}, isFirst
}

func (h *fateHandle) flush(ctx context.Context) holder.Flushed {
	h.process.await(ctx, func() bool { return !h.job.work.writes.pending })
	return holder.Flushed{}
}
