package raftstore

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft-wal/segment"
	"github.com/hashicorp/raft-wal/types"

	"github.com/lockerd/lockerd/internal/host/atomicfile"
)

const (
	// SegmentDir is the directory with the segments of the log.
	SegmentDir = "log"

	segmentList = "segments.json" // which segments the log has
	endFile     = "end"           // see logEnd

	// segmentSize is the size at which the log begins a new segment. After a snapshot, only
	// whole segments are removed from the disk.
	segmentSize = 16 << 20
)

// segments is a log in files that only grow. An append needs one fdatasync, compared to about
// two with bbolt. The package raft-wal writes the files. raft-wal assumes that a disk never
// damages data, so this type adds checks for damage.
type segments struct {
	WAL
	dir     string
	end     *logEnd
	failure *atomic.Pointer[error] // the first error from writing segments.json or creating a segment
	files   *ownFiles
}

// watchedFiles records the first error from creating a segment file, for segments.StoreLogs.
type watchedFiles struct {
	types.VFS
	failure *atomic.Pointer[error]
}

// Create implements types.VFS.
func (w watchedFiles) Create(dir, name string, size uint64) (types.WritableFile, error) {
	f, err := w.VFS.Create(dir, name, size)
	if err != nil {
		w.failure.CompareAndSwap(nil, &err)
	}
	return f, err
}

// segmentName matches the results of segment.FileName.
var segmentName = regexp.MustCompile(`^[0-9]{20}-[0-9a-f]{16}\.wal$`)

// ListDir implements types.VFS. It hides other files than segments, such as an operator's copy.
// raft-wal would call the log corrupt if the name of such a file ends in .wal.
func (w watchedFiles) ListDir(dir string) ([]string, error) {
	names, err := w.VFS.ListDir(dir)
	return slices.DeleteFunc(names, func(name string) bool { return !segmentName.MatchString(name) }), err
}

// openSegments opens the log in dir. The parameter list says which segments belong to it.
func openSegments(dir string, list *segmentMeta, log hclog.Logger) (*segments, error) {
	return openSegmentsOn(dataSyncFiles{engine.Files}, dir, list, log)
}

// openSegmentsOn is openSegments with another implementation of the file calls. A test uses
// one that counts the fsyncs.
func openSegmentsOn(files types.VFS, dir string, list *segmentMeta, log hclog.Logger) (*segments, error) {
	end, err := openEnd(filepath.Join(dir, endFile))
	if err != nil {
		return nil, err
	}
	list.files.noteOpen(end.f.Name())
	files = notedSegments{files, &list.files}
	w, err := engine.Open(dir, segment.NewFiler(dir, watchedFiles{files, &list.failure}), list, segmentSize, log.Named("log"))
	if err != nil {
		return nil, errors.Join(err, end.Close())
	}
	return &segments{w, dir, end, &list.failure, &list.files}, nil
}

// GetLog implements raft.LogStore. It works around two flaws of raft-wal:
//   - It still returns deleted entries while they are in the last segment.
//   - Its decoder may panic on damaged data.
func (s *segments) GetLog(index uint64, l *raft.Log) (err error) {
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("%v", p)
		}
	}()
	if first, err := s.FirstIndex(); err != nil || index < first {
		return cmp.Or(err, raft.ErrLogNotFound)
	}
	if err = s.WAL.GetLog(index, l); err != nil {
		// A snapshot may just have replaced the entry, and closed its file.
		if first, e := s.FirstIndex(); e == nil && index < first {
			return raft.ErrLogNotFound
		}
	}
	return err
}

// StoreLogs implements raft.LogStore.
func (s *segments) StoreLogs(ls []*raft.Log) error {
	if err := s.WAL.StoreLogs(ls); err != nil || len(ls) == 0 {
		if cause := s.failure.Load(); cause != nil {
			return *cause // if raft-wal cannot begin a new segment, it logs the cause, but does not return it
		}
		return err
	}
	return s.end.set(ls[len(ls)-1].Index, false)
}

// DeleteRange implements raft.LogStore.
func (s *segments) DeleteRange(from, to uint64) error {
	first, err := s.FirstIndex()
	if err != nil {
		return err
	}
	last, err := s.LastIndex()
	if err != nil {
		return err
	}
	if to >= last && from <= last { // the log will end earlier, or be empty
		end := from - 1
		if from <= first {
			end = 0
		}
		if err := s.end.set(end, true); err != nil {
			return err
		}
	}
	return s.WAL.DeleteRange(from, to)
}

// Close closes the files.
func (s *segments) Close() error { return errors.Join(s.WAL.Close(), s.end.Close()) }

// logEnd is a file with the index of the log's last entry. If the end of the log is damaged, raft-wal
// assumes that a power failure has interrupted an append, and drops the entries of that append. If
// logEnd records a higher index, that append had in fact completed, and dropping it would lose
// acknowledged entries.
//
// A new end is written without fsync, which costs little. If only the process dies, the file
// still has the latest end. After a power failure, it may have an older value. A value that is
// too low is harmless, but one that is too high looks like damage. So one write does need an fsync:
// before entries are deleted from the end of the log, the new, lower end must be on disk.
type logEnd struct {
	mu sync.Mutex
	f  *os.File
}

const endSize = 8 + sumSize

func openEnd(path string) (*logEnd, error) {
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, err
	}
	return &logEnd{f: f}, nil
}

func (e *logEnd) set(index uint64, sync bool) error {
	e.mu.Lock()
	defer e.mu.Unlock()
	b := binary.BigEndian.AppendUint64(make([]byte, 0, endSize), index)
	_, err := e.f.WriteAt(binary.BigEndian.AppendUint32(b, crc32.Checksum(b, castagnoli)), 0)
	if err == nil && sync {
		err = e.f.Sync()
	}
	return err
}

// get returns the last index that was set, or 0 if the file is new.
func (e *logEnd) get() (uint64, error) {
	b := make([]byte, endSize)
	n, err := e.f.ReadAt(b, 0)
	if err != nil && !errors.Is(err, io.EOF) {
		return 0, err
	}
	index := binary.BigEndian.Uint64(b)
	switch {
	case n == 0 || len(trimZeros(b)) == 0: // a power failure may leave a file with its size, but without content
		return 0, nil
	case binary.BigEndian.Uint32(b[8:]) != crc32.Checksum(b[:8], castagnoli):
		return 0, Damaged(e.f.Name(), errors.New("its checksum is wrong"))
	}
	return index, nil
}

// Close closes the file.
func (e *logEnd) Close() error { return e.f.Close() }

// segmentMeta stores the list of the segments, with a checksum. It implements types.MetaStore. The file
// exists if and only if the log is in segments: it is first written when a move from raft.db (see
// openLog) has copied all entries to the segments.
type segmentMeta struct {
	path     string
	deferred *types.PersistentState // set during a move: CommitState stores the list here, not in the file

	failure atomic.Pointer[error] // see segments.failure
	files   ownFiles              // the list, the segments and their end
}

type segmentListFile struct {
	State json.RawMessage `json:"state"`
	Sum   uint32          `json:"crc32c"`
}

// Load implements types.MetaStore.
func (m *segmentMeta) Load(string) (s types.PersistentState, err error) {
	b, err := os.ReadFile(m.path)
	if errors.Is(err, os.ErrNotExist) && m.deferred != nil {
		return s, nil
	}
	if err != nil {
		return s, err
	}
	var f segmentListFile
	if err := json.Unmarshal(b, &f); err != nil {
		return s, Damaged(m.path, err)
	}
	if crc32.Checksum(f.State, castagnoli) != f.Sum {
		return s, Damaged(m.path, errors.New("its checksum is wrong"))
	}
	m.files.noteFinished(m.path)
	err = json.Unmarshal(f.State, &s)
	return s, err
}

// CommitState implements types.MetaStore.
func (m *segmentMeta) CommitState(s types.PersistentState) error {
	if m.deferred != nil {
		*m.deferred = s
		return nil
	}
	state, err := json.Marshal(s)
	if err != nil {
		return err
	}
	b, err := json.Marshal(segmentListFile{state, crc32.Checksum(state, castagnoli)})
	if err != nil {
		return err
	}
	m.files.forget(m.path)
	defer m.files.noteFinished(m.path)
	if err = atomicfile.Write(m.path, append(b, '\n'), 0o600); err != nil {
		m.failure.CompareAndSwap(nil, &err)
	}
	return err
}

// GetStable implements types.MetaStore. Raft's terms and votes are elsewhere.
func (*segmentMeta) GetStable([]byte) ([]byte, error) { return nil, errNotHere }

// SetStable implements types.MetaStore.
func (*segmentMeta) SetStable(_, _ []byte) error { return errNotHere }

// Close implements io.Closer.
func (*segmentMeta) Close() error { return nil }

var errNotHere = errors.New("terms and votes are not stored with the log")

// trimZeros returns b without the zeros at its end. A new segment is almost all zeros, so it
// first drops whole blocks, which is much faster than single bytes.
func trimZeros(b []byte) []byte {
	block := make([]byte, 4096)
	for bytes.HasSuffix(b, block) {
		b = b[:len(b)-len(block)]
	}
	return bytes.TrimRight(b, "\x00")
}
