package work

import (
	"cmp"
	"context"
	"errors"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/lockerd/lockerd/internal/holding/holder"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/host/netfs"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
	"github.com/lockerd/lockerd/internal/rules/fact"
	"github.com/lockerd/lockerd/internal/rules/warning"
	"github.com/lockerd/lockerd/internal/settings/explain"
)

// AwaitWrites implements keep.Processes. It needs the background task [Job.Watch].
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
	found, news := j.writesFound.Load(), j.seenWrites.news.Load()
	if found == nil && news == nil {
		return
	}
	path, mounts := writers.Find(j.root())
	if path != "" {
		j.seenWrites.add(fact.Writes{Kind: fact.WritesSeen, Path: path, Mounts: mounts})
	}
	path = j.SeenWrites().Path
	if found != nil && path != "" {
		j.writesFound.Store(nil)
		*found <- path
	}
}

// ExpectWrites takes the writes that are known before the first look, or nil. A look would miss the file of --log,
// which only the copier has open.
func (j *Job) ExpectWrites(w *fact.Writes) { j.seenWrites.all.Store(w) }

// seenWrites passes the results of all looks from [Job.Watch] to [Job.NoteMounts].
type seenWrites struct {
	all  atomic.Pointer[fact.Writes]
	news atomic.Pointer[chan struct{}] // nil unless NoteMounts runs
}

func (s *seenWrites) add(w fact.Writes) {
	before := cmp.Or(s.all.Load(), new(fact.Writes))
	now := before.With(w)
	s.all.Store(&now)
	hasGrown := len(now.Mounts) > len(before.Mounts) || now.Incomplete != before.Incomplete
	if news := s.news.Load(); news != nil && hasGrown {
		select {
		case *news <- struct{}{}:
		default:
		}
	}
}

// SeenWrites returns the file systems that the job was seen to write. It lacks those that only another process has seen.
func (j *Job) SeenWrites() fact.Writes {
	seen := *cmp.Or(j.seenWrites.all.Load(), &fact.Writes{Kind: fact.WritesSeen})
	if j.Job == nil {
		return seen
	}
	if missed := j.Memo(); missed != "" && missed != seen.Path {
		seen.Path, seen.Incomplete = cmp.Or(seen.Path, missed), true
	}
	return seen
}

// NoteMounts tells the node of each file system that the job is seen to write, until ctx ends. Call it after
// [Job.AwaitWrites] has found the first one.
func (j *Job) NoteMounts(ctx context.Context, l *locker.Locker) {
	news := make(chan struct{}, 1)
	j.seenWrites.news.Store(&news)
	defer j.seenWrites.news.Store(nil)
	for {
		if j.ShareSeen != nil {
			j.ShareSeen(j.SeenWrites())
		}
		insist(ctx, func() error { return l.NoteWrites(ctx, j.SeenWrites(), "", "") })
		select {
		case <-news:
		case <-ctx.Done():
			return
		}
	}
}

// Warnings joins the two sources of a hold's one warning.
type Warnings struct {
	mu             sync.Mutex
	runner, writes warningPart
}

type warningPart struct{ kind, text string }

// NoteRisk shows in lockctl why that writes to the mount may arrive after the lock has moved.
func (w *Warnings) NoteRisk(ctx context.Context, l *locker.Locker, mount string) {
	w.noteWrites(ctx, l, fact.Writes{Kind: fact.WritesRisked, Path: mount}, explain.LateWrites(mount))
}

// NoteFiles tells the node which file systems it must sync if the job is killed. It is for a job without that risk.
func (w *Warnings) NoteFiles(ctx context.Context, l *locker.Locker, writes fact.Writes) {
	w.noteWrites(ctx, l, writes, fact.FilesText(writes))
}

func (w *Warnings) noteWrites(ctx context.Context, l *locker.Locker, writes fact.Writes, caveat string) {
	insist(ctx, func() error {
		w.mu.Lock()
		defer w.mu.Unlock()
		w.writes = warningPart{warning.Caveat, caveat}
		return l.NoteWrites(ctx, writes, w.kind(), w.text())
	})
}

// insist sends a note until the cluster has it, or can never take it.
func insist(ctx context.Context, send func() error) {
	for ctx.Err() == nil {
		err := send()
		if !worthRetrying(err) || errors.Is(err, locker.ErrRefused) {
			return
		}
		_ = ctxtime.Sleep(ctx, reportInterval) // the loop's condition looks at ctx
	}
}

func (w *Warnings) setRunner(ctx context.Context, l *locker.Locker, to warningPart) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.runner = to
	return l.WarnOf(ctx, w.kind(), w.text())
}

// kind needs w.mu, like text.
func (w *Warnings) kind() locker.WarningKind {
	return locker.WarningKind(cmp.Or(w.runner.kind, w.writes.kind))
}

func (w *Warnings) text() string { return strings.Trim(w.runner.text+"; "+w.writes.text, "; ") }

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
