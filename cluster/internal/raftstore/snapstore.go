package raftstore

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/hashicorp/raft"
)

// checkedSnapshots are snapshots with a checksum of their metadata. Raft's own checksum covers only the
// table. It does not cover the index, the term and the list of servers. If a flipped bit in the index
// went unnoticed, this server would skip or repeat entries and have a different table than the others.
// A flipped bit in a server's id would replace that member of the cluster with an unknown one.
//
// The checksum is stored before the table. It is not sent to other servers, which make their
// own.
type checkedSnapshots struct {
	*raft.FileSnapshotStore
	dir    string // contains a subdirectory for each snapshot
	latest latestSnapshot
}

// Files of a snapshot; the names are Raft's.
const (
	stateFile = "state.bin"
	metaFile  = "meta.json"
)

// metaSum returns the checksum of all snapshot metadata that Raft uses.
func metaSum(version raft.SnapshotVersion, index, term uint64, servers raft.Configuration, serversIndex uint64) uint32 {
	var b []byte
	for _, n := range []uint64{uint64(version), index, term, serversIndex, uint64(len(servers.Servers))} {
		b = binary.BigEndian.AppendUint64(b, n)
	}
	for _, s := range servers.Servers {
		b = binary.BigEndian.AppendUint64(b, uint64(s.Suffrage))
		for _, text := range []string{string(s.ID), string(s.Address)} {
			b = binary.BigEndian.AppendUint64(b, uint64(len(text)))
			b = append(b, text...)
		}
	}
	return crc32.Checksum(b, castagnoli)
}

// Create implements raft.SnapshotStore.
func (c *checkedSnapshots) Create(version raft.SnapshotVersion, index, term uint64, servers raft.Configuration, serversIndex uint64, trans raft.Transport) (raft.SnapshotSink, error) {
	made, err := c.FileSnapshotStore.Create(version, index, term, servers, serversIndex, trans)
	if err != nil {
		c.discard(fmt.Sprintf("%d-%d-*", term, index))
		return nil, err
	}
	sink := &syncingSink{SnapshotSink: made, store: c}
	if sink.file, err = os.Open(filepath.Join(c.dir, made.ID()+".tmp", stateFile)); err != nil {
		return nil, errors.Join(err, sink.Cancel())
	}
	sum := binary.BigEndian.AppendUint32(nil, metaSum(version, index, term, servers, serversIndex))
	if _, err := sink.Write(sum); err != nil {
		return nil, errors.Join(err, sink.Cancel())
	}
	return sink, nil
}

// syncingSink syncs a snapshot to the disk in steps, while it is written. Raft's own sink syncs only
// once, at the end. With that sink alone, a write to the log would have to wait until the whole
// snapshot is on the disk.
//
// syncingSink also removes all files of a snapshot that has failed. If the disk is full, Raft's own
// sink leaves these files behind, and they keep the disk full.
type syncingSink struct {
	raft.SnapshotSink
	store    *checkedSnapshots
	file     *os.File // the file that the snapshot is written to
	unsynced int      // bytes written since the last step
	closed   bool     // Raft closes a sink a second time
}

// snapshotStep is the size of one step, in bytes.
const snapshotStep = 1 << 20

// Write implements raft.SnapshotSink.
func (s *syncingSink) Write(b []byte) (int, error) {
	n, err := s.SnapshotSink.Write(b)
	if s.unsynced += n; err == nil && s.unsynced >= snapshotStep {
		s.unsynced = 0
		err = s.file.Sync()
	}
	return n, err
}

// Close implements raft.SnapshotSink. It opens the finished files as a start would, which verifies their checksums.
// After an error, the snapshot is gone, and Raft keeps the log.
func (s *syncingSink) Close() error {
	if s.closed {
		return nil
	}
	s.closed = true
	_ = s.file.Close()
	err := s.SnapshotSink.Close()
	if err != nil {
		s.store.discard(s.ID())
		return err
	}
	_, content, err := s.store.Open(s.ID())
	if err != nil {
		return errors.Join(fmt.Errorf("read the snapshot back: %w", err), os.RemoveAll(filepath.Join(s.store.dir, s.ID())))
	}
	return content.Close()
}

// Cancel implements raft.SnapshotSink.
func (s *syncingSink) Cancel() error {
	if s.file != nil {
		_ = s.file.Close()
	}
	err := s.SnapshotSink.Cancel()
	s.store.discard(s.ID())
	return err
}

// discard removes the unfinished snapshots whose names match a pattern.
func (c *checkedSnapshots) discard(name string) {
	found, _ := fs.Glob(os.DirFS(c.dir), name+".tmp") // it fails only if the pattern is malformed
	for _, dir := range found {
		_ = os.RemoveAll(filepath.Join(c.dir, dir)) // if this fails, the next start of the node tries again
	}
}

// List implements raft.SnapshotStore. It leaves out a snapshot whose id does not match its
// term and index. Raft opens a snapshot by the id in its metadata. If that id is damaged, Raft
// could load the table of another snapshot.
func (c *checkedSnapshots) List() ([]*raft.SnapshotMeta, error) {
	all, err := c.FileSnapshotStore.List()
	return slices.DeleteFunc(all, func(m *raft.SnapshotMeta) bool {
		return !strings.HasPrefix(m.ID, fmt.Sprintf("%d-%d-", m.Term, m.Index))
	}), err
}

// The method after returns the directories of the snapshots that end after index, and whose last entry
// is not in the log. logEnd is the last entry of the log; pass a zero entry to ignore the log.
//
// To decide whether the log has a snapshot's last entry, the method compares the terms as well
// as the indexes. A former leader keeps its uncommitted entries, so its log can be longer than
// a snapshot and still lack the snapshot's entries.
//
// The indexes and terms come from the names of the directories. List cannot give them: it silently
// leaves out a snapshot with unreadable metadata (getSnapshots in Raft's file_snapshot.go).
func (c *checkedSnapshots) after(index uint64, logEnd raft.Log) (dirs []string) {
	found, _ := os.ReadDir(c.dir) // List has reported this error
	for _, d := range found {
		var term, last uint64
		_, err := fmt.Sscanf(d.Name(), "%d-%d-", &term, &last)
		if err != nil || !d.IsDir() || strings.HasSuffix(d.Name(), ".tmp") {
			continue
		}
		if last > index && (last > logEnd.Index || term > logEnd.Term) {
			dirs = append(dirs, filepath.Join(c.dir, d.Name()))
		}
	}
	return dirs
}

// checkAccess returns the kernel's error if the snapshot in one of the directories cannot be
// opened, for example because root owns it.
func checkAccess(dirs []string) error {
	for _, dir := range dirs {
		if _, err := os.ReadFile(filepath.Join(dir, metaFile)); isHostError(err) {
			return err
		}
		if f, err := os.Open(filepath.Join(dir, stateFile)); err == nil {
			_ = f.Close()
		} else if isHostError(err) {
			return err
		}
	}
	return nil
}

// Open implements raft.SnapshotStore.
func (c *checkedSnapshots) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	meta, r, err := c.FileSnapshotStore.Open(id)
	if err != nil {
		return nil, nil, err
	}
	var sum [sumSize]byte
	state, err := os.Stat(filepath.Join(c.dir, id, stateFile))
	if err == nil {
		_, err = io.ReadFull(r, sum[:])
	}
	switch {
	case err != nil:
	case state.Size() != meta.Size:
		err = fmt.Errorf("it gives a size of %d bytes, but %s has %d", meta.Size, stateFile, state.Size())
	case binary.BigEndian.Uint32(sum[:]) != metaSum(meta.Version, meta.Index, meta.Term, meta.Configuration, meta.ConfigurationIndex):
		err = errors.New("the checksum is wrong")
	}
	if err != nil {
		return nil, nil, errors.Join(Damaged(filepath.Join(c.dir, id, metaFile), err), r.Close())
	}
	c.latest.noteIntact(filepath.Join(c.dir, id), meta.Index)
	stripped := *meta
	stripped.Size -= sumSize
	return &stripped, r, nil
}
