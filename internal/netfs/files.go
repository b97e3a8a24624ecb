package netfs

import (
	"cmp"
	"context"
	"errors"
	"os"
	"path/filepath"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/procfs"
)

// Files are the files that a lock protects.
type Files struct {
	// Paths name files and trees. A tree ends at symbolic links, and at other file systems.
	Paths   []string
	Streams []Stream
	// Holder is a process that may keep files of the trees open from one hold to the next, or 0.
	Holder int
	// Helpers is how many further calls may wait for the server beside the first. Each takes a thread.
	Helpers int
}

// Refresh makes this host's view of the files, and of the working directory, current. It returns the
// mount point of the first path that is on a network file system, or "".
//
// Only a path can make it fail. A job may not need its streams or its directory, and otherwise gets
// their errors itself.
func (f Files) Refresh(t *Task) (mount string, err error) {
	for _, s := range f.Streams {
		t.Visit(s.Name)
		s.Refresh()
	}
	t.Visit(".")
	_, _ = look(".", current)
	return f.visitPaths(t, current, dropPages)
}

// Flush returns when the server has what this host has written to the files.
//
// It does not use syncfs(2), which would wait for the writes of all other jobs, and report their errors.
func (f Files) Flush(t *Task) error {
	_, first := f.visitPaths(t, written, writeOut)
	for _, s := range f.Streams {
		t.Visit(s.Name)
		err := s.Flush()
		first = cmp.Or(first, err)
	}
	return first
}

// visitPaths goes on after an error, so that one bad path leaves no other one unwritten.
func (f Files) visitPaths(t *Task, e effort, treat func(fd int) error) (mount string, first error) {
	for _, path := range f.Paths {
		point, err := f.visitPath(t, path, e, treat)
		if e == written && point == "" && (isOutOfReach(err) || errors.Is(err, unix.ENOTDIR)) {
			continue // the job has removed the path, or its own working directory
		}
		mount, first = cmp.Or(mount, point), cmp.Or(first, err)
	}
	return mount, first
}

func (f Files) visitPath(t *Task, path string, e effort, treat func(fd int) error) (mount string, err error) {
	root, err := resolve(path, t.Visit)
	if err != nil {
		return "", err
	}
	mount, err = root.mountPoint()
	switch {
	case err != nil || mount == "" || root.missing:
		return mount, err
	case root.kind == unix.S_IFREG:
		return mount, failure(path, withOpen(root.path, treat))
	case root.kind != unix.S_IFDIR:
		return mount, nil
	}
	w := &walk{task: t, device: root.device, effort: e, treat: treat, open: f.keptOpen(), helpers: make(chan struct{}, f.Helpers)}
	w.ctx, w.fail = context.WithCancelCause(t.ctx)
	defer w.fail(nil)
	err = w.list(root.path)
	w.running.Wait()
	return mount, cmp.Or(failure(path, err), context.Cause(w.ctx))
}

// keptOpen returns the base names of the files that the holder has open for writing. The rest of a path
// may differ between two mounts. A namesake only costs a few calls more.
func (f Files) keptOpen() map[string]bool {
	names := make(map[string]bool)
	for s := range Mounted().writtenBy(procfs.Of(f.Holder)) {
		names[filepath.Base(s.Name)] = true
	}
	return names
}

// A walk visits each file of a tree once.
type walk struct {
	task   *Task
	device uint64
	effort effort
	open   map[string]bool    // see keptOpen
	treat  func(fd int) error // for those files

	ctx     context.Context // ends at the first error
	fail    context.CancelCauseFunc
	helpers chan struct{} // has an entry for each running helper
	running sync.WaitGroup
}

func (w *walk) list(dir string) error {
	entries, err := os.ReadDir(dir)
	for _, entry := range entries {
		if w.ctx.Err() != nil {
			break
		}
		visit := func() {
			path := filepath.Join(dir, entry.Name())
			err := w.visit(path)
			if err != nil && !isOutOfReach(err) {
				w.fail(failure(path, err))
			}
		}
		select {
		case w.helpers <- struct{}{}:
			w.running.Go(func() {
				defer Shield()()
				visit()
				<-w.helpers
			})
		default:
			visit()
		}
	}
	return err
}

func (w *walk) visit(path string) error {
	w.task.Visit(path)
	found, err := look(path, cached) // the server of another file system must not be asked
	if err != nil || found.device != w.device {
		return err
	}
	found, err = look(path, w.effort)
	switch {
	case err != nil:
		return err
	case found.kind == unix.S_IFDIR:
		return w.list(path)
	case found.kind == unix.S_IFREG && w.open[filepath.Base(path)]:
		return withOpen(path, w.treat)
	}
	return nil
}

// isOutOfReach reports whether a file has vanished during the walk, or is closed to this user, like lost+found.
func isOutOfReach(err error) bool {
	return errors.Is(err, unix.ENOENT) || errors.Is(err, unix.ESTALE) || errors.Is(err, unix.EACCES)
}
