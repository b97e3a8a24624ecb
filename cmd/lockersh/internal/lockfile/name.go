package lockfile

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/host/filelock"
	"github.com/lockerd/lockerd/internal/host/procfs"
)

// Name returns the name of the cluster's lock, which is made from the file's real path.
func (f *File) Name() (string, error) {
	path, err := f.realPath()
	switch {
	case err != nil:
		return "", fmt.Errorf("cannot find the real path of %s: %w", f, err)
	case !filepath.IsAbs(path): // a pipe or a socket, whose number other hosts may use too
		path = locker.FQDN() + ":" + path
	}
	return filelock.NameOf(path), nil
}

func (f *File) realPath() (string, error) {
	path, err := os.Readlink(procfs.Self.FDPath(f.FD))
	if err != nil && f.path != "" { // there is no /proc, or the path is longer than PATH_MAX
		return resolve(f.path)
	}
	if former, mayBeDeleted := strings.CutSuffix(path, " (deleted)"); mayBeDeleted && !f.isAt(path) {
		return former, nil
	}
	return path, err
}

// isAt reports whether a path names the file.
func (f *File) isAt(path string) bool {
	var ours, theirs unix.Stat_t
	return unix.Fstat(f.FD, &ours) == nil && unix.Stat(path, &theirs) == nil && ours.Dev == theirs.Dev && ours.Ino == theirs.Ino
}

func resolve(path string) (string, error) {
	path, err := filepath.EvalSymlinks(path)
	if err != nil || filepath.IsAbs(path) {
		return path, err
	}
	dir, err := unix.Getwd() // unlike $PWD, it has no links
	return filepath.Join(dir, path), err
}
