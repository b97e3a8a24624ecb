package checkpoint

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"time"

	"github.com/checkpoint-restore/go-criu/v8/crit/images/fdinfo"
	"golang.org/x/sys/unix"
)

// This file copies the contents of a [TempDir] to two parts of a checkpoint, and back. Package tar would fill the holes of sparse files.
const (
	tempListPart = "temp-list.img" // a tempFile in JSON for each file, after that of its directory
	tempDataPart = "temp-data.img" // the extents of the regular files, in the same order
)

// tempFile describes a regular file, a directory, a link or a FIFO.
type tempFile struct {
	Name     Path        `json:"name"` // relative to the TempDir, which is "."
	Mode     fs.FileMode `json:"mode"`
	UID      int         `json:"uid"`
	GID      int         `json:"gid"`
	Modified int64       `json:"modified"` // mtime, in Unix nanoseconds
	Size     int64       `json:"size,omitempty"`
	Extents  []extent    `json:"extents,omitempty"`
	Target   Path        `json:"target,omitempty"`  // of a symbolic link
	SameAs   Path        `json:"same_as,omitempty"` // the earlier name of a file with several hard links
}

// extent is a part of a file that is no hole.
type extent struct {
	Offset int64 `json:"offset"`
	Length int64 `json:"length"`
}

// maxExtent is the longest extent, so that a checkpoint can be given up within a large file.
const maxExtent = 64 << 20

// save adds the files of a frozen job to its images. It returns nil for nil.
func (t *TempDir) save(ctx context.Context, images string) (*SavedTemp, error) {
	if t == nil {
		return nil, nil
	}
	names, files, err := packTempFiles(ctx, t.content(), images)
	if err != nil {
		return nil, fmt.Errorf("save the job's temporary files: %w", err)
	}
	return &SavedTemp{Path(t.content()), files}, nameWatchedFiles(images, t.content(), names)
}

// packTempFiles writes the two parts. It returns a name for each inode, and the number of names that the job has made.
func packTempFiles(ctx context.Context, dir, images string) (names map[fileID]Path, files int, err error) {
	const flags = os.O_WRONLY | os.O_CREATE | os.O_EXCL
	list, errList := os.OpenFile(filepath.Join(images, tempListPart), flags, 0o600)
	data, errData := os.OpenFile(filepath.Join(images, tempDataPart), flags, 0o600)
	err = cmp.Or(errList, errData)
	if err != nil {
		closeAll(list, data)
		return nil, 0, err
	}
	buffered := bufio.NewWriter(list)
	names = map[fileID]Path{}
	err = walkTree(unix.AT_FDCWD, dir, dir, func(place *os.File, info fs.FileInfo) error {
		path := place.Name()
		name, err := filepath.Rel(dir, path)
		err = cmp.Or(err, context.Cause(ctx))
		if err != nil || info.Mode().Type() == fs.ModeSocket { // CRIU binds the job's sockets again
			return err
		}
		st := info.Sys().(*syscall.Stat_t)
		f := tempFile{Name: Path(name), Mode: info.Mode(), UID: int(st.Uid), GID: int(st.Gid), Modified: info.ModTime().UnixNano()}
		switch kind := f.Mode.Type(); {
		case kind == fs.ModeDir:
		case path == dir, f.Mode&(fs.ModeDevice|fs.ModeIrregular) != 0:
			err = fail(Env, syscall.EOPNOTSUPP, "%q is of a kind that cannot be saved: remove it", path)
		case names[idOf(info)] != "":
			f.SameAs = names[idOf(info)]
		case kind == fs.ModeSymlink:
			f.Target, err = linkTarget(place)
		case f.Mode.IsRegular():
			f.Size = info.Size()
			f.Extents, err = copyExtents(ctx, data, place, f.Size)
		}
		names[idOf(info)] = f.Name
		isPublic := f.Mode == fs.ModeDir|publicMode && filepath.Dir(path) == dir
		if path != dir && !isPublic {
			files++
		}
		return cmp.Or(err, json.NewEncoder(buffered).Encode(f))
	})
	return names, files, cmp.Or(err, buffered.Flush(), list.Close(), data.Close())
}

// copyExtents appends the data of a file to another one.
func copyExtents(ctx context.Context, to, place *os.File, size int64) (all []extent, err error) {
	if size == 0 { // its mode may forbid us to open it
		return nil, nil
	}
	from, err := openPlace(place)
	if err != nil {
		return nil, err
	}
	defer from.Close()
	for at := int64(0); at < size && ctx.Err() == nil; {
		start, err := from.Seek(at, unix.SEEK_DATA)
		if errors.Is(err, syscall.ENXIO) { // only a hole is left
			break
		}
		hole, errHole := from.Seek(start, unix.SEEK_HOLE)
		_, errBack := from.Seek(start, io.SeekStart)
		err = cmp.Or(err, errHole, errBack)
		if err != nil {
			return nil, err
		}
		length := min(hole-start, maxExtent)
		_, err = io.CopyN(to, from, length)
		if err != nil {
			return nil, err
		}
		all, at = append(all, extent{start, length}), start+length
	}
	return all, context.Cause(ctx)
}

// minorBits is the width of the minor number in the kernel's own form of a device number, which the images have.
const minorBits = 20

// nameWatchedFiles lets CRIU find the temporary files that the job watches with inotify(7) by their paths. It would
// otherwise look for their old inodes (get_mark_path in its fsnotify.c).
func nameWatchedFiles(images, dir string, names map[fileID]Path) error {
	return editImage(filepath.Join(images, "files.img"), func(e *fdinfo.FileEntry) (changed bool) {
		for _, watch := range e.GetIfy().GetWd() {
			device := unix.Mkdev(watch.GetSDev()>>minorBits, watch.GetSDev()&(1<<minorBits-1))
			name, isOurs := names[fileID{device: device, inode: watch.GetIIno()}]
			if isOurs {
				path := filepath.Join(dir, string(name))
				watch.FHandle.Path, changed = &path, true
			}
		}
		return changed
	})
}

// unpackTempFiles fills an empty directory from the two parts. No name can lead out of the directory.
func unpackTempFiles(images, dir string) error {
	list, errList := os.Open(filepath.Join(images, tempListPart))
	data, errData := os.Open(filepath.Join(images, tempDataPart))
	defer closeAll(list, data)
	err := cmp.Or(errList, errData)
	if err != nil {
		return err
	}
	root, err := os.OpenRoot(dir)
	if err != nil {
		return err
	}
	defer root.Close()
	var all []tempFile
	for entries := json.NewDecoder(list); ; {
		var f tempFile
		err := entries.Decode(&f)
		if err == io.EOF {
			break
		}
		if err == nil {
			err = f.create(root, data)
		}
		if err != nil {
			return err
		}
		all = append(all, f)
	}
	for _, f := range slices.Backward(all) { // a directory's mode may protect its files
		err := f.setAttributes(root)
		if err != nil {
			return err
		}
	}
	return nil
}

func (f tempFile) create(root *os.Root, data *os.File) error {
	name := string(f.Name)
	switch kind := f.Mode.Type(); {
	case name == ".":
		return nil
	case f.SameAs != "":
		return root.Link(string(f.SameAs), name)
	case kind == fs.ModeDir:
		return root.Mkdir(name, 0o700)
	case kind == fs.ModeSymlink:
		return root.Symlink(string(f.Target), name)
	case kind == fs.ModeNamedPipe:
		parent, err := root.OpenFile(filepath.Dir(name), os.O_RDONLY|unix.O_DIRECTORY, 0)
		if err != nil {
			return err
		}
		defer parent.Close()
		return os.NewSyscallError("mkfifo "+name, unix.Mkfifoat(int(parent.Fd()), filepath.Base(name), 0o600))
	}
	to, err := root.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	for _, e := range f.Extents {
		_, err = to.Seek(e.Offset, io.SeekStart)
		if err == nil {
			_, err = io.CopyN(to, data, e.Length)
		}
		if err != nil {
			break
		}
	}
	return cmp.Or(err, to.Truncate(f.Size), to.Close())
}

func (f tempFile) setAttributes(root *os.Root) (err error) {
	name := string(f.Name)
	if !rootless() {
		err = root.Lchown(name, f.UID, f.GID)
	}
	if f.Mode.Type() == fs.ModeSymlink {
		return err
	}
	return cmp.Or(err, root.Chtimes(name, time.Time{}, time.Unix(0, f.Modified)), root.Chmod(name, f.Mode))
}
