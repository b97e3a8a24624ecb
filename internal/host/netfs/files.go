package netfs

import (
	"cmp"
	"errors"
	"os"
	"path/filepath"
	"sync"

	"golang.org/x/sys/unix"
)

// Files are the files that a lock protects.
type Files struct {
	// Paths name files and trees. A tree ends at symbolic links, and at other file systems.
	Paths   []string
	Streams []Stream
	// Helpers is how many further calls may wait for the server beside the first. Each takes a thread.
	Helpers int
	// KeepErrors makes Refresh leave the errors of earlier writes to the next Flush.
	KeepErrors bool
}

// Refresh makes this host's view of the files, and of the working directory, current. It returns the
// first path that may be on a network file system, made absolute, or "".
//
// Only a path can make it fail. A job may not need its streams or its directory, and otherwise gets
// their errors itself.
func (f Files) Refresh(t *Task) (shared string, err error) {
	for _, s := range f.Streams {
		t.Visit(s.Name)
		s.Refresh()
	}
	t.Visit(".")
	_, _ = look(".", current)
	if f.KeepErrors {
		return f.visitPaths(t, &treatment{current, dropPages})
	}
	return f.visitPaths(t, refreshing)
}

// Flush returns when the server has what this host has written to the files.
//
// It does not use syncfs(2), which would wait for the writes of all other jobs, and report their errors.
func (f Files) Flush(t *Task) error {
	_, first := f.visitPaths(t, flushing)
	for _, s := range f.Streams {
		t.Visit(s.Name)
		err := s.Flush()
		first = cmp.Or(first, err)
	}
	return first
}

// A treatment is applied to every file of a tree. No cheaper choice is safe: any process of this host may
// have a file open, and stat(2) sends no pending writes on Ceph and Lustre.
type treatment struct {
	effort  effort
	regular func(fd int) error
}

var (
	refreshing = &treatment{current, forget}
	flushing   = &treatment{cached, writeOut}
)

// visitPaths goes on after an error, so that one bad file leaves no other one unwritten.
func (f Files) visitPaths(t *Task, treat *treatment) (shared string, first error) {
	for _, path := range f.Paths {
		isShared, err := f.visitPath(t, path, treat)
		isRemoved := !isShared && (isOutOfReach(err) || errors.Is(err, unix.ENOTDIR))
		if treat == flushing && isRemoved {
			continue // the job has removed the path, or its own working directory
		}
		if isShared {
			shared = cmp.Or(shared, absolute(path))
		}
		first = cmp.Or(first, err)
	}
	return shared, first
}

func (f Files) visitPath(t *Task, path string, treat *treatment) (isShared bool, err error) {
	root, err := resolve(path, t.Visit)
	if err != nil {
		return false, err
	}
	_, local, err := root.mount()
	switch {
	case err != nil || local:
		return false, err
	case root.missing:
		return true, nil
	case root.kind == unix.S_IFREG:
		return true, failure(path, withOpen(root.path, treat.regular))
	case root.kind != unix.S_IFDIR:
		return true, nil
	}
	w := &walk{task: t, device: root.device, treat: treat, helpers: make(chan struct{}, f.Helpers)}
	err = w.list(root.path)
	w.running.Wait()
	return true, cmp.Or(failure(path, err), w.err, t.ctx.Err())
}

// A walk visits each file of a tree once.
type walk struct {
	task   *Task
	device uint64
	treat  *treatment

	failed  sync.Once
	err     error         // the first one
	helpers chan struct{} // has an entry for each running helper
	running sync.WaitGroup
}

func (w *walk) list(dir string) error {
	entries, err := os.ReadDir(dir)
	for _, entry := range entries {
		if w.task.ctx.Err() != nil {
			break
		}
		visit := func() {
			path := filepath.Join(dir, entry.Name())
			err := w.visit(path)
			if err != nil && !isOutOfReach(err) {
				w.failed.Do(func() { w.err = failure(path, err) })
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
	if w.treat.effort != cached {
		found, err = look(path, w.treat.effort)
	}
	switch {
	case err != nil:
		return err
	case found.kind == unix.S_IFDIR:
		return w.list(path)
	case found.kind == unix.S_IFREG:
		return withOpen(path, w.treat.regular)
	}
	return nil
}

// isOutOfReach reports whether a file has vanished during the walk, or is closed to this user, like lost+found.
func isOutOfReach(err error) bool {
	return errors.Is(err, unix.ENOENT) || errors.Is(err, unix.ESTALE) || errors.Is(err, unix.EACCES)
}
