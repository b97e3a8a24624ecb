// Package trust decides whether another user could have changed a file. Root must know that before
// it runs a hook, or restarts a job from a context file.
package trust

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// MaxLinks is the largest number of symbolic links in a path, as in path_resolution(7).
const MaxLinks = 40

// A Part is one kind of step in a path.
type Part int

const (
	Last      Part = iota // the file or directory at which the path ends
	Directory             // a directory on the way
	Link                  // a symbolic link on the way
)

// Error names the first step of a path that another user can change.
type Error struct {
	Part    Part
	Path    string // of this step
	Foreign bool   // another user owns it; otherwise its mode lets others write
	Owner   uint32
	Mode    uint32 // as for chmod(2)
}

// Error gives the reason as a statement about the file at the end of the path.
func (e *Error) Error() string {
	switch {
	case e.Part == Link:
		return fmt.Sprintf("the symbolic link %s belongs to user %d", e.Path, e.Owner)
	case e.Part == Directory && e.Foreign:
		return fmt.Sprintf("its directory %s belongs to user %d", e.Path, e.Owner)
	case e.Part == Directory:
		return fmt.Sprintf("the group of its directory %s, or other users, may replace files there (mode %o)", e.Path, e.Mode)
	case e.Foreign:
		return fmt.Sprintf("it belongs to user %d", e.Owner)
	}
	return fmt.Sprintf("its group or other users may write to it (mode %o)", e.Mode)
}

// File returns an [*Error] if anybody but root and the user uid can write to a file. It does not
// check the way to the file.
func File(path string, st *unix.Stat_t, uid int) error { return check(Last, path, st, uid) }

func check(part Part, path string, st *unix.Stat_t, uid int) error {
	foreign := st.Uid != 0 && int(st.Uid) != uid
	// The mode of a link has no effect. In a sticky directory, users can remove or rename only their
	// own entries (inode(7)), and the next step checks the owner of the entry.
	anyMode := part == Link || part == Directory && st.Mode&unix.S_ISVTX != 0
	if foreign || st.Mode&0o022 != 0 && !anyMode {
		return &Error{Part: part, Path: path, Foreign: foreign, Owner: st.Uid, Mode: st.Mode & 0o7777}
	}
	return nil
}

// Path returns an [*Error] if anybody but root and the user uid can write, replace or rename the
// file at path.
func Path(path string, uid int) error {
	fd, _, err := Open(path, uid)
	if err == nil {
		_ = unix.Close(fd)
	}
	return err
}

// Open is like [Path], and returns an O_PATH descriptor of the checked file, with its status. It
// resolves path one name at a time, as the kernel does. After an error there is no descriptor.
func Open(path string, uid int) (fd int, st unix.Stat_t, err error) {
	return walk(path, func(part Part, at string, st *unix.Stat_t) error { return check(part, at, st, uid) })
}

// Writable returns all steps of a path that [Path] would refuse for their mode, so that one chmod can mend them.
// It looks no further than a step that is missing or has another owner.
func Writable(path string, uid int) (steps []*Error) {
	fd, _, err := walk(path, func(part Part, at string, st *unix.Stat_t) error {
		err := check(part, at, st, uid)
		step, refused := errors.AsType[*Error](err)
		if !refused || step.Foreign {
			return err
		}
		steps = append(steps, step)
		return nil
	})
	if err == nil {
		_ = unix.Close(fd)
	}
	return steps
}

// walk opens a path, unless visit refuses one of its steps.
func walk(path string, visit func(part Part, at string, st *unix.Stat_t) error) (fd int, st unix.Stat_t, err error) {
	fd = -1
	defer func() {
		if err != nil {
			_ = unix.Close(fd)
		}
	}()
	absolute := path // filepath.Abs would shorten a/../b to b, even if a is a link
	if !filepath.IsAbs(path) {
		here, err := os.Getwd()
		if err != nil {
			return fd, st, err
		}
		absolute = here + "/" + path
	}
	at, links := "", 0
	for rest := splitPath(absolute); len(rest) > 0; {
		name := rest[0]
		rest = rest[1:]
		next, err := unix.Openat(fd, name, unix.O_PATH|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
		if err != nil {
			return fd, st, &os.PathError{Op: "open", Path: path, Err: err}
		}
		if err := unix.Fstat(next, &st); err != nil {
			_ = unix.Close(next)
			return fd, st, &os.PathError{Op: "look at", Path: path, Err: err}
		}
		if name == "/" {
			at = ""
		}
		here := filepath.Join(at, name)
		if st.Mode&unix.S_IFMT != unix.S_IFLNK {
			_ = unix.Close(fd)
			fd, at = next, here
			if len(rest) > 0 {
				if err := visit(Directory, at, &st); err != nil {
					return fd, st, err
				}
			}
			continue
		}
		target, err := readLink(next)
		_ = unix.Close(next)
		switch links++; {
		case err != nil:
			return fd, st, &os.PathError{Op: "read", Path: here, Err: err}
		case links > MaxLinks:
			return fd, st, &os.PathError{Op: "open", Path: path, Err: unix.ELOOP}
		}
		if err := visit(Link, here, &st); err != nil {
			return fd, st, err
		}
		rest = append(splitPath(target), rest...)
	}
	return fd, st, visit(Last, at, &st)
}

// splitPath returns the names in a path. The first name of an absolute path is "/".
func splitPath(path string) []string {
	names := strings.FieldsFunc(path, func(r rune) bool { return r == '/' })
	if filepath.IsAbs(path) {
		names = slices.Insert(names, 0, "/")
	}
	return names
}

// readLink reads a symbolic link by a descriptor of it.
func readLink(fd int) (string, error) {
	buf := make([]byte, unix.PathMax)
	n, err := unix.Readlinkat(fd, "", buf)
	if err != nil {
		return "", err
	}
	if n == 0 || n == len(buf) {
		return "", unix.ENAMETOOLONG
	}
	return string(buf[:n]), nil
}
