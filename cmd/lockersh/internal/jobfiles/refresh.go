package jobfiles

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/cmd/lockersh/internal/exitcode"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/outlet"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/query"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/work"
	"github.com/lockerd/lockerd/internal/holding/keep"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/host/netfs"
	"github.com/lockerd/lockerd/internal/rules/fact"
	"github.com/lockerd/lockerd/transport"
)

// This file invalidates this host's NFS caches at the grant, so that the job reads what the last holder wrote: see package netfs.

// Prepare is Refresher.Refresh for a hold of our own. It also notes the file systems of --files in the hold, so that
// the node syncs them if the work ends without a flush. w is nil unless the hold can get further warnings.
func (s Refresher) Prepare(ctx context.Context, l *locker.Locker, signals <-chan os.Signal, w *work.Warnings) (shared string, f *keep.Failure) {
	shared, f = s.Refresh(ctx, l, signals)
	if f != nil || shared == "" || s.AcceptsLateWrites {
		return shared, f
	}
	ctx, stop := UntilSignal(ctx, signals)
	*s.Files.Named = fact.Writes{Kind: fact.WritesNamed, Path: shared, Mounts: s.fileMounts(ctx)}
	cmp.Or(w, new(work.Warnings)).NoteFiles(ctx, l, *s.Files.Named)
	interruption := stop()
	if interruption != nil {
		return "", exitcode.Failure(exitcode.Cancelled, interruption)
	}
	err := checkStillHeld(l)
	if err != nil {
		return "", exitcode.Failure(exitcode.Lost, err)
	}
	return shared, nil
}

// fileMounts returns none if a file server has stopped answering since the refresh. The node then syncs all file systems.
func (s Refresher) fileMounts(ctx context.Context) []fact.Mount {
	ctx, cancel := context.WithTimeout(ctx, briefStall)
	defer cancel()
	var mounts []fact.Mount
	err := netfs.Run(ctx, func(t *netfs.Task) (err error) {
		mounts, err = s.Files.Mounts(t)
		return err
	}, func(netfs.Progress) error { return nil })
	if err != nil {
		return nil
	}
	return mounts
}

// A Refresher prepares the files for one grant.
type Refresher struct {
	Files Set
	Wait  Wait

	IsInner           bool   // an earlier error belongs to an outer job, and must not vanish
	AcceptsLateWrites bool   // see options.Options
	OnStall           func() // is called if a brief refresh has given up; may be nil
}

// Refresh makes this host's view current for the new hold l, which is nil under the hold of an outer job. It
// returns a path of --files that may be on a network file system, or "". After a failure, the work must not begin.
//
// The refresh of --files makes up to eight calls at a time. lockersh says so if it takes long.
func (s Refresher) Refresh(ctx context.Context, l *locker.Locker, signals <-chan os.Signal) (shared string, f *keep.Failure) {
	if !MayHaveFileServer() && len(s.Files.Paths)+len(s.Files.Streams) == 0 {
		return "", nil
	}
	ctx, stop := UntilSignal(ctx, signals)
	var err error
	if len(s.Files.Paths) > 0 {
		shared, err = s.refreshFully(ctx, l)
	} else {
		s.refreshBriefly(ctx, l)
	}
	interruption := stop()
	if err == nil {
		err = checkStillHeld(l)
	}
	switch {
	case interruption != nil:
		return "", exitcode.Failure(exitcode.Cancelled, interruption)
	case err == nil:
		return shared, nil
	case errors.Is(err, locker.ErrLost):
		return "", exitcode.Failure(exitcode.Lost, err)
	case errors.As(err, new(exitcode.Misuse)):
		return "", &keep.Failure{Status: exitcode.Usage, Err: err, Listed: true}
	case errors.As(err, new(ServerHangs)):
		return "", &keep.Failure{Status: exitcode.TempFail, Err: err, Listed: true}
	}
	err = fmt.Errorf("--files: cannot refresh %s; the work has not begun", transport.Printable(err.Error()))
	return "", &keep.Failure{Status: ExitFiles, Err: err, Listed: true}
}

// refreshBriefly is for a job without --files, which may not need the file server at all.
func (s Refresher) refreshBriefly(ctx context.Context, l *locker.Locker) {
	ctx, cancel := context.WithTimeout(ctx, briefStall)
	defer cancel()
	_, err := s.runRefresh(ctx, func(netfs.Progress) error { return checkStillHeld(l) })
	if err != nil && s.OnStall != nil {
		s.OnStall()
	}
	if s.Files.Log != nil {
		s.Files.Log.unrefreshed = err != nil
	}
}

// refreshFully waits as long as it takes, and tells the user and the cluster for what.
func (s Refresher) refreshFully(ctx context.Context, l *locker.Locker) (shared string, err error) {
	slow, note := s.Wait.Slow(), refreshNote{lock: l}
	defer note.remove()
	return s.runRefresh(ctx, func(p netfs.Progress) error {
		err := checkStillHeld(l)
		if err == nil {
			err = slow(p)
		}
		if err == nil {
			note.show(ctx, p)
		}
		return err
	})
}

func (s Refresher) runRefresh(ctx context.Context, slow func(netfs.Progress) error) (string, error) {
	files := s.Files.withHelpers()
	files.KeepErrors = s.IsInner
	var result netfs.Refreshed
	err := netfs.Run(ctx, func(t *netfs.Task) (err error) {
		if !files.KeepErrors {
			outlet.ForgetEarlierFailures(ctx, files.Streams, t)
		}
		result, err = files.Refresh(t)
		if err != nil {
			return err
		}
		return checkPaths(t, files.Paths)
	}, slow)
	if err != nil {
		return "", err
	}
	s.tellOfSkipped(result)
	return result.Shared, nil
}

// checkPaths refuses a path whose directory is missing, and a missing file whose name looks like a pattern, because they
// protect nothing. It must follow the refresh: the last holder may have created them, on another host.
func checkPaths(t *netfs.Task, paths []string) error {
	for _, path := range paths {
		if strings.ContainsAny(path, "[{") {
			t.Visit(path)
			_, err := os.Lstat(path)
			if errors.Is(err, os.ErrNotExist) {
				return exitcode.Misuse{Err: fmt.Errorf("--files: %s does not exist, and is not read as a pattern: give --files once for each path, or name the directory", transport.Printable(path))}
			}
		}
		parent := filepath.Dir(filepath.Clean(path))
		t.Visit(parent)
		_, err := os.Stat(parent)
		if errors.Is(err, os.ErrNotExist) {
			return exitcode.Misuse{Err: fmt.Errorf("--files: the directory %s does not exist: correct the path, and give --files once for each path; "+
				"if the job creates that directory, name one above it", transport.Printable(parent))}
		}
	}
	return nil
}

func (s Refresher) tellOfSkipped(r netfs.Refreshed) {
	if r.Skipped == 0 {
		return
	}
	count := "1 file that is busy or unreadable,"
	if r.Skipped > 1 {
		count = fmt.Sprint(r.Skipped, " files that are busy or unreadable, such as")
	}
	outlet.Notice(s.Files.quiet, "--files could not refresh %s %s; the job may see old data there", count, transport.Printable(r.Example))
}

func checkStillHeld(l *locker.Locker) error {
	if l != nil && !l.Locked() {
		return fmt.Errorf("%w before the work had begun", locker.ErrLost)
	}
	return nil
}

// A refreshNote is the warning by which lockctl why explains a slow refresh.
type refreshNote struct {
	lock  *locker.Locker // nil for no note
	sent  bool           // the cluster may have a text
	shown string         // the text that it has confirmed
}

func (n *refreshNote) show(ctx context.Context, p netfs.Progress) {
	kind, text := locker.WarningCaveat, "the job has not begun, because it still refreshes its --files"
	if p.Stalled() {
		kind, text = locker.WarningOther, "the job has not begun, because it waits for the file server of "+p.Path
	}
	if n.lock == nil || text == n.shown {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, query.ExplainTime)
	defer cancel()
	n.sent, n.shown = true, ""
	err := n.lock.WarnOf(ctx, kind, text)
	if err == nil { // otherwise the next call tries again
		n.shown = text
	}
}

// remove delays the job only briefly. A late removal does no harm, because the cluster orders warnings by their start.
func (n *refreshNote) remove() {
	if !n.sent {
		return
	}
	done := make(chan struct{})
	go func() { // it ends with the client's retries, or with the process
		defer close(done)
		_ = n.lock.Warn(context.Background(), "") // it is only for people
	}()
	select {
	case <-done:
	case <-time.After(query.ExplainTime):
	}
}

// UntilSignal returns a context that a signal ends. The function stop returns why it has ended, or nil.
func UntilSignal(parent context.Context, signals <-chan os.Signal) (ctx context.Context, stop func() error) {
	ctx, cancel := context.WithCancel(parent)
	cause := make(chan error, 1)
	go func() {
		defer cancel()
		select {
		case sig := <-signals:
			cause <- exitcode.Signalled(sig.(syscall.Signal))
		case <-ctx.Done():
			cause <- context.Cause(parent)
		}
	}()
	return ctx, func() error {
		cancel()
		return <-cause
	}
}
