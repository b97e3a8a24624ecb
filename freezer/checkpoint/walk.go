package checkpoint

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/host/procfs"
)

// This file reads a tree that other users can change meanwhile. With filepath.WalkDir, such a user could replace a
// directory with a link, and so have root copy any file.

// walkTree visits the file name in the directory parent, and then all files below it. It follows no link, and skips a file
// that is gone. visit gets the file's place, which is a descriptor with O_PATH (open(2)) whose Name is the file's path.
func walkTree(parent int, name, path string, visit func(place *os.File, info fs.FileInfo) error) error {
	fd, err := unix.Openat(parent, name, unix.O_PATH|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return &os.PathError{Op: "open", Path: path, Err: err}
	}
	place := os.NewFile(uintptr(fd), path)
	defer place.Close()
	info, err := place.Stat()
	if err == nil {
		err = visit(place, info)
	}
	if err != nil || !info.IsDir() {
		return err
	}
	dir, err := openPlace(place)
	if err != nil {
		return err
	}
	names, err := dir.Readdirnames(-1)
	closeAll(dir)
	if err != nil {
		return err
	}
	slices.Sort(names)
	for _, name := range names {
		err := walkTree(fd, name, filepath.Join(path, name), visit)
		if err != nil {
			return err
		}
	}
	return nil
}

// openPlace opens the directory or the regular file at a place of [walkTree] for reading.
func openPlace(place *os.File) (*os.File, error) {
	fd, err := unix.Open(procfs.Self.FDPath(int(place.Fd())), unix.O_RDONLY|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, &os.PathError{Op: "open", Path: place.Name(), Err: err}
	}
	return os.NewFile(uintptr(fd), place.Name()), nil
}

// linkTarget reads the symbolic link at a place of [walkTree].
func linkTarget(place *os.File) (Path, error) {
	target := make([]byte, unix.PathMax)
	n, err := unix.Readlinkat(int(place.Fd()), "", target)
	if err != nil {
		return "", &os.PathError{Op: "readlink", Path: place.Name(), Err: err}
	}
	return Path(target[:n]), nil
}
