package checkpoint

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

// ErrUntrusted says that a context file could have been written by a user who is neither root nor
// the current user. A restart would run that user's code as root.
var ErrUntrusted = errors.New("another user could have written it")

func untrusted(path, format string, args ...any) error {
	return fail(Args, syscall.EPERM, "%s: %w: %s; use chown and chmod so that only root can write it", path, ErrUntrusted, fmt.Sprintf(format, args...))
}

// maxLinks is the largest number of symbolic links in a path, as in path_resolution(7).
const maxLinks = 40

// Trust returns [ErrUntrusted] if anybody but root and the current user can write, replace or
// rename the file at path. Each directory and symbolic link on the way, and the file itself, must
// belong to one of these two. Group and others must not be able to write to the directories or the
// file. A sticky directory is an exception: others may write to it, because they can replace or
// rename only their own files there.
func Trust(path string) error {
	fd, _, err := walkTrusted(path)
	if err == nil {
		_ = unix.Close(fd)
	}
	return err
}

// openTrusted opens a file, unless another user could have written it (see [Trust]).
func openTrusted(path string) (*os.File, error) {
	pathFD, st, err := walkTrusted(path)
	if err != nil {
		return nil, err
	}
	defer unix.Close(pathFD)
	switch st.Mode & unix.S_IFMT {
	case unix.S_IFREG:
	case unix.S_IFDIR:
		return nil, &os.PathError{Op: "read", Path: path, Err: unix.EISDIR}
	default: // opening a FIFO or a device may block, or have side effects
		return nil, fail(Args, syscall.EINVAL, "%s is not a regular file: open it, and pass its descriptor instead", path)
	}
	fd, err := unix.Open(fmt.Sprintf("/proc/self/fd/%d", pathFD), unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, &os.PathError{Op: "open", Path: path, Err: err}
	}
	return os.NewFile(uintptr(fd), path), nil
}

// trustReader checks a file that the caller has opened. It checks only the file itself: the
// caller is responsible for the path.
func trustReader(r io.Reader) error {
	f, ok := r.(*os.File)
	if !ok {
		return nil
	}
	var st unix.Stat_t
	if err := unix.Fstat(int(f.Fd()), &st); err != nil || st.Mode&unix.S_IFMT != unix.S_IFREG {
		return nil
	}
	return trustFile(f.Name(), &st)
}

func trustFile(path string, st *unix.Stat_t) error {
	if !ownedByUs(st) {
		return untrusted(path, "it belongs to user %d", st.Uid)
	}
	if st.Mode&0o022 != 0 {
		return untrusted(path, "its group or other users may write to it (mode %o)", st.Mode&0o7777)
	}
	return nil
}

func ownedByUs(st *unix.Stat_t) bool { return st.Uid == 0 || int(st.Uid) == os.Geteuid() }

// walkTrusted resolves path one name at a time, and checks each step as [Trust] describes. It
// returns an O_PATH descriptor of the file, and its status (stat(2)). After an error there is no
// descriptor.
func walkTrusted(path string) (fd int, st unix.Stat_t, err error) {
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
			return fd, st, classify(err, "find the working directory")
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
				if err := trustDir(path, at, &st); err != nil {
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
		case links > maxLinks:
			return fd, st, &os.PathError{Op: "open", Path: path, Err: unix.ELOOP}
		case !ownedByUs(&st):
			return fd, st, untrusted(path, "the symbolic link %s belongs to user %d", here, st.Uid)
		}
		rest = append(splitPath(target), rest...)
	}
	return fd, st, trustFile(path, &st)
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

// trustDir checks one directory on the way to a file.
func trustDir(path, at string, st *unix.Stat_t) error {
	if !ownedByUs(st) {
		return untrusted(path, "its directory %s belongs to user %d", at, st.Uid)
	}
	if st.Mode&0o022 != 0 && st.Mode&unix.S_ISVTX == 0 {
		return untrusted(path, "the group of its directory %s, or other users, may replace files there (mode %o)", at, st.Mode&0o7777)
	}
	return nil
}
