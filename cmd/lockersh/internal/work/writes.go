package work

import (
	"cmp"
	"context"
	"strings"
	"sync"
	"time"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/internal/ctxtime"
	"github.com/lockerd/lockerd/internal/explain"
	"github.com/lockerd/lockerd/internal/holder"
	"github.com/lockerd/lockerd/internal/netfs"
	"github.com/lockerd/lockerd/internal/warning"
)

// Writes says what is known of a job's writes to network file systems.
type Writes struct {
	// Mount is a mount point that the job writes to, or "". It stays when the job has closed its file,
	// because most of its later files would be open too briefly to be seen.
	Mount   string
	Watched bool           // the job's open files can set Mount
	Ignored []netfs.FileID // its log and its standard streams
}

// writeWatch is a job's present Writes. It is safe for concurrent use.
type writeWatch struct {
	mu    sync.Mutex
	known Writes
	seen  chan struct{} // closed when Mount is set; nil before SetWrites
}

// SetWrites must be called before the job's errands start.
func (j *Job) SetWrites(w Writes) {
	j.writes.mu.Lock()
	defer j.writes.mu.Unlock()
	if j.writes.seen == nil {
		j.writes.seen = make(chan struct{})
	}
	if j.writes.known.Mount == "" && w.Mount != "" {
		close(j.writes.seen)
	}
	j.writes.known = w
}

// Writes never waits for a look at the job.
func (j *Job) Writes() Writes {
	j.writes.mu.Lock()
	defer j.writes.mu.Unlock()
	return j.writes.known
}

// WritesTo implements keep.Processes.
func (j *Job) WritesTo() string { return j.Writes().Mount }

func (j *Job) lookForWriters(writers *netfs.Writers) {
	w := j.Writes()
	if w.Watched && w.Mount == "" {
		writers.Ignored = w.Ignored
		w.Mount = writers.Find(j.root())
		j.SetWrites(w)
	}
}

// AwaitWrites reports whether the job is known to write to a network file system before ctx ends.
func (j *Job) AwaitWrites(ctx context.Context) bool {
	select {
	case <-j.writes.seen:
		return true
	case <-ctx.Done():
		return false
	}
}

// ReportWrites tells the cluster of the pin, or of the risk that the job has accepted instead.
func (j *Job) ReportWrites(ctx context.Context, l *client.Locker, terms holder.Terms) {
	if terms.WritesPin() {
		_ = l.ConfirmPin(ctx) // otherwise the next ping brings it
	} else if terms.Lease > 0 || terms.Failover > 0 {
		j.Warnings.NoteRisk(ctx, l, j.WritesTo())
	}
}

// Warnings joins the two sources of a hold's one warning.
type Warnings struct {
	mu           sync.Mutex
	runner, risk warningPart
}

type warningPart struct{ kind, text string }

// NoteRisk shows in lockctl why that writes to the mount may arrive after the lock has moved.
func (w *Warnings) NoteRisk(ctx context.Context, l *client.Locker, mount string) {
	for ctx.Err() == nil {
		err := w.set(ctx, l, &w.risk, warningPart{warning.Caveat, explain.LateWrites(mount)})
		if !worthRetrying(err) {
			return
		}
		_ = ctxtime.Sleep(ctx, reportInterval) // the loop's condition looks at ctx
	}
}

func (w *Warnings) set(ctx context.Context, l *client.Locker, part *warningPart, to warningPart) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	*part = to
	return l.WarnOf(ctx, client.WarningKind(cmp.Or(w.runner.kind, w.risk.kind)), strings.Trim(w.runner.text+"; "+w.risk.text, "; "))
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
