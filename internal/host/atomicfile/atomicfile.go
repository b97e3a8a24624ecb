// Package atomicfile replaces files atomically and durably, by renaming a temporary file.
package atomicfile

import (
	"errors"
	"io"
	"os"
	"path/filepath"
)

// TempPrefix begins the names of unfinished files. After a crash, such a file may stay. The
// prefix begins with a dot, so that other programs do not take the file for a finished one.
const TempPrefix = ".tmp-"

// Write replaces the file at path with one that contains b. At any moment, a reader sees either the
// whole old content or the whole new content. When Write returns, the new file is on the disk.
func Write(path string, b []byte, mode os.FileMode) error {
	return replace(path, TempPrefix, mode, func(w io.Writer) error { _, err := w.Write(b); return err })
}

// WriteFunc is like Write, but the function write makes the content. If write returns an error,
// the path keeps its old content. The name of the unfinished file consists of TempPrefix, the base
// name of path, and a random part.
func WriteFunc(path string, mode os.FileMode, write func(io.Writer) error) error {
	return replace(path, TempPrefix+filepath.Base(path)+"-", mode, write)
}

// WriteChecked is like [WriteFunc], but path keeps its old content unless check accepts the new one.
func WriteChecked(path string, mode os.FileMode, write func(io.Writer) error, check func(*io.SectionReader) error) error {
	return WriteFunc(path, mode, func(w io.Writer) error {
		tmp := w.(*os.File) // see replace
		err := write(tmp)
		if err != nil {
			return err
		}
		info, err := tmp.Stat()
		if err != nil {
			return err
		}
		return check(io.NewSectionReader(tmp, 0, info.Size()))
	})
}

func replace(path, prefix string, mode os.FileMode, write func(io.Writer) error) error {
	tmp, err := os.CreateTemp(filepath.Dir(path), prefix+"*")
	if err != nil {
		return err
	}
	defer func() { _ = os.Remove(tmp.Name()) }() // a no-op after a successful rename
	err = errors.Join(write(tmp), tmp.Chmod(mode), tmp.Sync(), tmp.Close())
	if err == nil {
		err = os.Rename(tmp.Name(), path)
	}
	if err != nil {
		return err
	}
	return SyncDir(filepath.Dir(path))
}

// SyncDir calls fsync on a directory, so that new, renamed and removed entries survive a crash.
func SyncDir(path string) error {
	d, err := os.Open(path)
	if err != nil {
		return err
	}
	return errors.Join(d.Sync(), d.Close())
}
