package netfs

import (
	"cmp"
	"errors"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/host/procfs"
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
	// Neighbours is nil if no other job can work in the trees meanwhile.
	Neighbours *Neighbours
}

// Refreshed is the result of [Files.Refresh].
type Refreshed struct {
	// Shared is the first path that may be on a network file system, made absolute, or "".
	Shared string
	// Skipped counts the files and directories that were busy or unreadable, and Example is one of them.
	Skipped int
	Example string
}

// Refresh makes this host's view of the files, and of the working directory, current.
//
// Only a path can make it fail. A job may not need its streams or its directory, and otherwise gets
// their errors itself.
func (f Files) Refresh(t *Task) (r Refreshed, first error) {
	for _, s := range f.Streams {
		t.Visit(s.Name)
		s.Refresh()
	}
	t.Visit(".")
	_, _ = look(".", current)
	for _, path := range f.Paths {
		tree, err := f.findTree(t, path)
		if tree != nil {
			r.Shared = cmp.Or(r.Shared, absolute(path))
			err = f.refreshTree(tree)
			r.Skipped, r.Example = r.Skipped+tree.skipped, cmp.Or(r.Example, tree.example)
		}
		first = cmp.Or(first, err)
	}
	return r, first
}

// Flush returns when the server has what this host has written to the files. It goes on after an error, so
// that one bad file leaves no other one unwritten.
//
// It does not use syncfs(2), which would wait for the writes of all other jobs, and report their errors.
func (f Files) Flush(t *Task) (first error) {
	for _, path := range f.Paths {
		tree, err := f.findTree(t, path)
		switch {
		case tree != nil:
			err = f.flushTree(tree)
		case isOutOfReach(err), errors.Is(err, unix.ENOTDIR):
			continue // the job has removed the path, or its own working directory
		}
		first = cmp.Or(first, err)
	}
	for _, s := range f.Streams {
		t.Visit(s.Name)
		err := s.Flush()
		first = cmp.Or(first, err)
	}
	return first
}

// findTree returns nil for a local path, and after an error.
func (f Files) findTree(t *Task, path string) (*tree, error) {
	root, err := resolve(path, t.Visit)
	if err != nil {
		return nil, err
	}
	mount, local, err := root.mount()
	if err != nil || local {
		return nil, err
	}
	return &tree{task: t, name: path, root: root, mount: mount, helpers: make(chan struct{}, f.Helpers)}, nil
}

// refreshTree opens every file, unless that would disturb neighbours. Any process of this host may have a
// file open, which keeps its stale pages.
func (f Files) refreshTree(t *tree) error {
	drop := forget
	switch {
	case f.sparesNeighbours(t.mount):
		return refreshWarily(t, findOpenFiles)
	case f.KeepErrors, f.Neighbours != nil:
		drop = dropPages
	}
	return t.walk(treatment{effort: currentOnceOpened, regular: func(file file) error { return file.withOpen(drop) }})
}

// flushTree opens every file too, because stat(2) reports no errors, and sends no pending writes on Ceph and Lustre.
func (f Files) flushTree(t *tree) error {
	if f.sparesNeighbours(t.mount) {
		return f.Neighbours.flushWarily(t, procfs.Self)
	}
	return t.walk(treatment{regular: file.sync})
}

func (f Files) sparesNeighbours(m procfs.Mount) bool { return f.Neighbours != nil && isNFS(m.Type) }
