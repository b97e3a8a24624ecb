package work

import (
	"cmp"
	"context"
	"errors"
	"strings"
	"sync"
	"time"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/internal/holding/holder"
	"github.com/lockerd/lockerd/internal/host/netfs"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
	"github.com/lockerd/lockerd/internal/rules/warning"
	"github.com/lockerd/lockerd/internal/settings/explain"
)

// AwaitWrites implements keep.Processes. It needs the errand [Job.Watch].
func (j *Job) AwaitWrites(ctx context.Context) (holder.WritesSeen, bool) {
	found := make(chan string, 1)
	j.writesFound.Store(&found)
	select {
	case path := <-found:
		return holder.WritesSeen{Path: path}, true
	case <-ctx.Done():
		return holder.WritesSeen{}, false
	}
}

func (j *Job) lookForWriters(writers *netfs.Writers) {
	found := j.writesFound.Load()
	if found == nil {
		return
	}
	path := writers.Find(j.root())
	if path != "" {
		j.writesFound.Store(nil)
		*found <- path
	}
}

// Warnings joins the two sources of a hold's one warning.
type Warnings struct {
	mu             sync.Mutex
	runner, writes warningPart
}

type warningPart struct{ kind, text string }

// NoteRisk shows in lockctl why that writes to the mount may arrive after the lock has moved.
func (w *Warnings) NoteRisk(ctx context.Context, l *client.Locker, mount string) {
	w.noteWrites(ctx, l, explain.LateWrites(mount))
}

// NoteFiles tells the node which devices it must sync if the job is killed. It is for a job without that risk.
func (w *Warnings) NoteFiles(ctx context.Context, l *client.Locker, path string, devices []string) {
	w.noteWrites(ctx, l, warning.Files(path, devices))
}

// noteWrites tries until the cluster has the caveat, or can never take it.
func (w *Warnings) noteWrites(ctx context.Context, l *client.Locker, caveat string) {
	for ctx.Err() == nil {
		err := w.set(ctx, l, &w.writes, warningPart{warning.Caveat, caveat})
		if !worthRetrying(err) || errors.Is(err, client.ErrRefused) {
			return
		}
		_ = ctxtime.Sleep(ctx, reportInterval) // the loop's condition looks at ctx
	}
}

func (w *Warnings) set(ctx context.Context, l *client.Locker, part *warningPart, to warningPart) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	*part = to
	return l.WarnOf(ctx, client.WarningKind(cmp.Or(w.runner.kind, w.writes.kind)), strings.Trim(w.runner.text+"; "+w.writes.text, "; "))
}

// pinLookTime is how long a renewal waits for a look at the job's processes.
const pinLookTime = 500 * time.Millisecond

// A pinLook keeps a look at the job's processes from holding up a renewal. A process that waits for a
// file server in execve(2) can block such a look.
type pinLook struct {
	mu     sync.Mutex
	latest string
	done   <-chan struct{} // of the look that is under way, or nil
}

// ask returns the result of look, or the one before if look takes long.
func (p *pinLook) ask(look func() string) string {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.done == nil {
		ctx, cancel := context.WithTimeout(context.Background(), pinLookTime)
		p.done = ctx.Done()
		go func() { // it ends when the server answers, or with the process
			defer cancel()
			name := look()
			p.mu.Lock()
			defer p.mu.Unlock()
			p.latest, p.done = name, nil
		}()
	}
	done := p.done
	p.mu.Unlock()
	<-done
	p.mu.Lock()
	return p.latest
}
