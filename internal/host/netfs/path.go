package netfs

import (
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/host/procfs"
)

// maxLinks is how many symbolic links Linux follows in one path (path_resolution(7)).
const maxLinks = 40

// Refresh makes this host's view of one file or directory current, with every name that leads to it.
// For a directory, that covers which names it has, but not the sizes and times of its files. A path that
// does not exist is no error: its absence is then current. Local files cost a few system calls.
func Refresh(path string) error {
	_, err := resolve(path, func(string) {})
	return err
}

// A place is the end of a path.
type place struct {
	inode
	path    string // without symbolic links
	missing bool   // the wanted file does not exist, and this is the last directory on the way
}

// resolve follows a path name by name. It refreshes each directory before it looks a name up there,
// because the last holder may have created or replaced any part of the path. It calls visit before each step.
func resolve(path string, visit func(path string)) (at place, err error) {
	at.path = "."
	names := namesOf(path)
	for links := 0; len(names) > 0; {
		next := filepath.Join(at.path, names[0])
		if names[0] == "/" {
			next = "/"
		}
		names = names[1:]
		visit(next)
		found, err := look(next, cached)
		switch {
		case err != nil:
		case found.kind == unix.S_IFDIR:
			found, err = look(next+"/", current) // the slash makes an automounter mount it
		default:
			found, err = look(next, current)
		}
		switch {
		case err == unix.ENOENT:
			at.missing = true
			return at, nil
		case err != nil:
			return at, failure(next, err)
		case found.kind != unix.S_IFLNK:
			at.inode, at.path = found, next
			continue
		case links == maxLinks:
			return at, failure(path, unix.ELOOP)
		}
		target, err := os.Readlink(next)
		if err != nil {
			return at, failure(next, err)
		}
		names, links = append(namesOf(target), names...), links+1
	}
	return at, nil
}

// namesOf splits a path. The first name is "/" or ".".
func namesOf(path string) []string {
	first := "."
	if filepath.IsAbs(path) {
		first = "/"
	}
	return append([]string{first}, strings.FieldsFunc(path, func(r rune) bool { return r == '/' })...)
}

// mount reads the mounts anew, because resolve may have added one. It goes by the mount's ID, since the
// files of btrfs and overlay have other device numbers than their mount.
func (p place) mount() (m procfs.Mount, local bool, err error) {
	id, err := mountID(p.path)
	if err != nil {
		return m, false, failure(p.path, err)
	}
	m, found, err := procfs.Self.FindMount(func(m procfs.Mount) bool { return m.ID == id })
	if !found && err == nil {
		m, local = unlisted(p.device)
	}
	return m, local || isLocal(m.Type), err
}

// absolute never asks a server, unlike filepath.Abs.
func absolute(path string) string {
	if filepath.IsAbs(path) {
		return path
	}
	dir, _ := unix.Getwd() // in a deleted directory, the path stays relative
	return filepath.Join(dir, path)
}

// A fileError names the file at which a call has failed.
type fileError struct {
	path  string
	cause error
}

func (e fileError) Error() string { return e.path + ": " + e.cause.Error() }

func (e fileError) Unwrap() error { return e.cause }

// failure returns nil for a nil cause.
func failure(path string, cause error) error {
	if cause == nil {
		return nil
	}
	if inner, ok := cause.(*fs.PathError); ok {
		cause = inner.Err
	}
	return fileError{path, cause}
}
