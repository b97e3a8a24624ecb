package raftstore

import (
	"cmp"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft-wal/types"
)

// CheckFiles returns an error unless the next start would find what the stores have written. Without this check,
// nobody would notice a deleted, replaced or truncated file, because writes to an open file go on working.
//
// The stores must come from [Open]. Call CheckFiles often, from one goroutine.
//
// A server checks every second. If a file is missing or was replaced, also by an older copy, the check "disk" warns on
// every node. The server goes on serving. The history's files are not checked.
func CheckFiles(s *Stores) error { return s.files.check() }

// fileCheck is the state of CheckFiles.
type fileCheck struct {
	boltPath string
	bolt     ownFiles
	segments *segments // nil if the log is in raft.db
	snaps    *checkedSnapshots

	// A copy that is written over a file keeps that file's inode. Only the content shows that it is older.
	transaction uint64 // the latest of raft.db at the last check
	entry       uint64 // the latest in the segments at the last check
	overwritten error  // stays, because later writes hide the damage and do not mend it
}

func newFileCheck(boltPath string, log *checkedLog, snaps *checkedSnapshots) *fileCheck {
	c := &fileCheck{boltPath: boltPath, snaps: snaps}
	c.segments, _ = log.LogStore.(*segments)
	c.bolt.noteOpen(boltPath)
	return c
}

func (c *fileCheck) check() error {
	err := cmp.Or(c.overwritten, c.bolt.check(), c.snaps.latest.check())
	if err == nil && c.segments != nil {
		err = cmp.Or(c.segments.files.check(), c.checkEntry())
	}
	if err != nil {
		return err
	}
	return c.checkTransaction()
}

func (c *fileCheck) checkTransaction() error {
	meta, err := readBoltMeta(c.boltPath)
	if err != nil {
		return err
	}
	switch {
	case meta.fileSize < meta.size:
		c.overwritten = fmt.Errorf("%s was truncated", c.boltPath)
	case meta.transaction < c.transaction:
		c.overwritten = fmt.Errorf("%s was overwritten", c.boltPath)
	}
	c.transaction = meta.transaction
	return c.overwritten
}

// checkEntry reads an entry back from its segment. It takes the one of the last check, because a newer one may
// have been appended after the damage.
func (c *fileCheck) checkEntry() (err error) {
	log := checkedLog{c.segments, c.segments.dir}
	isLost := func() bool {
		err := log.GetLog(c.entry, new(raft.Log))
		return err != nil && !errors.Is(err, raft.ErrLogNotFound)
	}
	if c.entry > 0 && isLost() {
		// A read also fails if Raft deletes the entry at that moment. The next read then says so.
		if isLost() {
			c.overwritten = fmt.Errorf("entry %d in %s can no longer be read", c.entry, c.segments.dir)
			return c.overwritten
		}
	}
	c.entry, err = log.LastIndex()
	return err
}

// ownFiles remembers files that a store needs at its next start. The zero value is ready for use.
type ownFiles struct {
	mu    sync.Mutex
	files map[string]*ownFile // by path
}

// After note, only check uses an ownFile.
type ownFile struct {
	was  fs.FileInfo // the latest state that was intact; nil if the file was gone at once
	open bool

	truncated bool // of an open file; stays, because later writes restore the size and not the content

	sum    string      // of a finished file's content; "" if it was not readable
	differ fs.FileInfo // the state of a finished file, while it has another sum
}

// noteOpen adds a file that the store keeps open, and never shortens.
func (o *ownFiles) noteOpen(path string) { o.note(path, true) }

// noteFinished adds a file that the store has closed, and does not change.
func (o *ownFiles) noteFinished(path string) { o.note(path, false) }

func (o *ownFiles) note(path string, open bool) {
	f := &ownFile{open: open}
	f.was, _ = os.Stat(path) // check reports the file
	if !open {
		f.sum, _ = sumOfFile(path)
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.files == nil {
		o.files = make(map[string]*ownFile)
	}
	o.files[path] = f
}

// forget must be called before the store itself deletes or replaces a file.
func (o *ownFiles) forget(path string) {
	o.mu.Lock()
	defer o.mu.Unlock()
	delete(o.files, path)
}

func (o *ownFiles) current() map[string]*ownFile {
	o.mu.Lock()
	defer o.mu.Unlock()
	return maps.Clone(o.files)
}

// check holds no lock while it waits for the disk.
func (o *ownFiles) check() error {
	files := o.current()
	for _, path := range slices.Sorted(maps.Keys(files)) {
		err := files[path].check(path)
		if err != nil && o.current()[path] == files[path] { // otherwise the store has just changed the file
			return err
		}
	}
	return nil
}

func (f *ownFile) check(path string) error {
	now, err := os.Stat(path)
	switch {
	case err != nil:
		return err
	case f.was == nil, f.open && !os.SameFile(now, f.was):
		return replaced(path)
	case !f.open:
		return f.checkContent(path, now)
	case f.truncated, now.Size() < f.was.Size():
		f.truncated = true
		return fmt.Errorf("%s was truncated", path)
	}
	f.was = now
	return nil
}

// checkContent reads a finished file once after each change of its time or size. The inode says nothing,
// because a new file may reuse it.
func (f *ownFile) checkContent(path string, now fs.FileInfo) error {
	isStill := func(then fs.FileInfo) bool {
		return then != nil && now.Size() == then.Size() && now.ModTime().Equal(then.ModTime())
	}
	switch {
	case f.differ == nil && isStill(f.was):
		return nil
	case isStill(f.differ):
		return replaced(path)
	}
	sum, err := sumOfFile(path)
	if err != nil {
		return err
	}
	if sum != f.sum {
		f.differ = now
		return replaced(path)
	}
	f.was, f.differ = now, nil
	return nil
}

func replaced(path string) error { return fmt.Errorf("%s was replaced", path) }

// sumOfFile returns a text with the size and the checksum of a file.
func sumOfFile(path string) (string, error) {
	f, err := os.Open(path)
	if err != nil {
		return "", err
	}
	defer func() { _ = f.Close() }()
	sum := crc32.New(castagnoli)
	size, err := io.Copy(sum, f)
	if err != nil {
		return "", err
	}
	return fmt.Sprint(size, sum.Sum32()), nil
}

// notedSegments keeps the segments of raft-wal in an ownFiles. raft-wal keeps each one open until it deletes it.
type notedSegments struct {
	types.VFS
	files *ownFiles
}

// Create implements types.VFS.
func (n notedSegments) Create(dir, name string, size uint64) (types.WritableFile, error) {
	f, err := n.VFS.Create(dir, name, size)
	n.opened(dir, name, err)
	return f, err
}

// OpenWriter implements types.VFS.
func (n notedSegments) OpenWriter(dir, name string) (types.WritableFile, error) {
	f, err := n.VFS.OpenWriter(dir, name)
	n.opened(dir, name, err)
	return f, err
}

// OpenReader implements types.VFS.
func (n notedSegments) OpenReader(dir, name string) (types.ReadableFile, error) {
	f, err := n.VFS.OpenReader(dir, name)
	n.opened(dir, name, err)
	return f, err
}

// Delete implements types.VFS.
func (n notedSegments) Delete(dir, name string) error {
	n.files.forget(filepath.Join(dir, name))
	return n.VFS.Delete(dir, name)
}

func (n notedSegments) opened(dir, name string, err error) {
	if err == nil {
		n.files.noteOpen(filepath.Join(dir, name))
	}
}

// latestSnapshot remembers the files of the latest intact snapshot. A start needs no older one.
type latestSnapshot struct {
	ownFiles
	noting sync.Mutex
	index  uint64
}

func (l *latestSnapshot) noteIntact(dir string, index uint64) {
	l.noting.Lock()
	defer l.noting.Unlock()
	if index < l.index {
		return
	}
	l.index = index
	for path := range l.current() {
		l.forget(path)
	}
	l.noteFinished(filepath.Join(dir, metaFile))
	l.noteFinished(filepath.Join(dir, stateFile))
}
