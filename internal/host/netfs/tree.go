package netfs

import (
	"cmp"
	"errors"
	"os"
	"path/filepath"
	"sync"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/host/procfs"
)

// A tree is one of [Files.Paths], on a file system that may be shared. It may be a single file, or missing.
type tree struct {
	task  *Task
	name  string // as the user has given it
	root  place
	mount procfs.Mount

	helpers chan struct{} // has an entry for each running helper
	running sync.WaitGroup

	mu      sync.Mutex
	err     error // the first one
	skipped int   // see Refreshed
	example string
}

// A treatment is applied to every file of a tree.
type treatment struct {
	effort  effort           // of the look at each file
	wary    bool             // each file is approached first: see folder.approach
	regular func(file) error // for each regular file
}

// walk visits each file once.
func (t *tree) walk(treat treatment) error {
	var err error
	switch {
	case t.root.missing:
	case t.root.kind == unix.S_IFDIR:
		err = t.list(t.root.path, treat)
	case t.root.kind == unix.S_IFREG:
		err = treat.regular(t.file(t.root.path, t.root.inode))
	}
	t.running.Wait()
	if err == errUnopened {
		t.note(t.name, err)
		err = nil
	}
	return cmp.Or(failure(t.name, err), t.err, t.task.ctx.Err())
}

func (t *tree) file(path string, found inode) file { return file{found, path, isNFS(t.mount.Type)} }

func (t *tree) list(dir string, treat treatment) error {
	names, err := namesIn(dir)
	parent := &folder{path: dir}
	for _, name := range names {
		if t.task.ctx.Err() != nil {
			break
		}
		if treat.wary && isRemovedButOpen(name) {
			continue
		}
		path := filepath.Join(dir, name)
		visit := func() { t.note(path, t.visit(parent, path, treat)) }
		select {
		case t.helpers <- struct{}{}:
			t.running.Go(func() {
				defer Shield()()
				visit()
				<-t.helpers
			})
		default:
			visit()
		}
	}
	return err
}

// namesIn touches no file, whereas os.ReadDir examines those whose type the server has left out.
func namesIn(dir string) ([]string, error) {
	f, err := os.OpenFile(dir, os.O_RDONLY|unix.O_DIRECTORY, 0)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return f.Readdirnames(-1)
}

func (t *tree) visit(parent *folder, path string, treat treatment) error {
	t.task.Visit(path)
	isCurrent := false
	if treat.wary {
		isCurrent = parent.approach(path)
	}
	found, err := look(path, cached) // the server of another file system must not be asked
	if err != nil || found.device != t.root.device {
		return err
	}
	if treat.effort != cached && !isCurrent {
		found, err = look(path, treat.effort)
	}
	switch {
	case err != nil:
		return err
	case found.kind == unix.S_IFDIR:
		return t.list(path, treat)
	case found.kind == unix.S_IFREG:
		return treat.regular(t.file(path, found))
	}
	return nil
}

// note keeps the result of a visit.
func (t *tree) note(path string, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	isClosed := errors.Is(err, unix.EACCES) && filepath.Base(path) != "lost+found"
	switch {
	case err == errUnopened, isClosed:
		t.skipped++
		t.example = cmp.Or(t.example, path)
	case !isOutOfReach(err):
		t.err = cmp.Or(t.err, failure(path, err))
	}
}

// isOutOfReach reports whether a file has vanished during the walk, or is closed to this user.
func isOutOfReach(err error) bool {
	return errors.Is(err, unix.ENOENT) || errors.Is(err, unix.ESTALE) || errors.Is(err, unix.EACCES)
}
