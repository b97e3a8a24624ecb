package raftstore

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft-wal/segment"
	"github.com/hashicorp/raft-wal/types"
)

// The format of a segment (raft-wal, segment/format.go): a header, and then frames. A frame has
// a type, 3 zeros, a length, and content that is padded to a multiple of 8 bytes. Each append ends
// with a commit frame, which has a checksum instead of the length. The checksum covers all bytes
// since the previous commit frame.
const (
	segmentHeader = 32
	frameHeader   = 8
	frameEntry    = 1
	frameIndex    = 2
	frameCommit   = 3
)

// cleanTail checks and repairs the tail before raft-wal opens it. The tail is the segment that
// new entries are appended to.
func (m *segmentMeta) cleanTail() error {
	s, err := m.Load("")
	if err != nil || len(s.Segments) == 0 {
		return err
	}
	tail := &s.Segments[len(s.Segments)-1]
	if !tail.SealTime.IsZero() {
		return nil
	}
	path := filepath.Join(filepath.Dir(m.path), segment.FileName(*tail))
	b, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil // the file was never synced, and raft-wal creates it again
	}
	if err != nil {
		return err
	}
	last, end, entries, index := lastIntactAppend(b)
	if err := m.checkEnd(path, tail.BaseIndex+uint64(entries)-1); err != nil {
		return err
	}
	if err := cleanEnd(path, b, last, end); err != nil || index == 0 {
		return err
	}
	// The segment was full, and the machine died before the next segment was added to the list of
	// segments. Add it now. Otherwise raft-wal would open the full segment, and then refuse each
	// append to it.
	tail.IndexStart, tail.MaxIndex, tail.SealTime = uint64(index), tail.BaseIndex+uint64(entries)-1, time.Now()
	next := types.SegmentInfo{
		ID: s.NextSegmentID, BaseIndex: tail.MaxIndex + 1, MinIndex: tail.MaxIndex + 1,
		Codec: tail.Codec, SizeLimit: tail.SizeLimit, CreateTime: tail.SealTime,
	}
	s.Segments, s.NextSegmentID = append(s.Segments, next), s.NextSegmentID+1
	return m.CommitState(s)
}

// checkEnd returns an error if the end of the log is lost. The parameter last is the index of the
// last entry that can still be read. The end is lost if [logEnd] has recorded a higher index.
func (m *segmentMeta) checkEnd(path string, last uint64) error {
	e, err := openEnd(filepath.Join(filepath.Dir(m.path), endFile))
	if err != nil {
		return err
	}
	end, err := e.get()
	if err == nil && last < end {
		err = Damaged(path, fmt.Errorf("it ends with entry %d, although it had entry %d", last, end))
	}
	return errors.Join(err, e.Close())
}

// cleanEnd checks what follows the undamaged appends of a segment. A power failure may have
// interrupted the last append, before it was confirmed. cleanEnd then zeroes what is left of it.
// But if another append follows, the damage is in confirmed entries, which raft-wal would drop
// silently. cleanEnd then returns an error.
//
// cleanEnd also rewrites and syncs the last undamaged append, b[last:end], because it may exist
// only in the page cache. The previous lockerd may have ended before the kernel wrote it to the
// disk, or may have stopped because that write failed.
func cleanEnd(path string, b []byte, last, end int) error {
	rest := trimZeros(b[end:])
	if len(rest) > 0 {
		// Search the untrimmed bytes, because an append may end in zeros.
		if at := laterAppend(b[end:]); at > 0 {
			return Damaged(path, fmt.Errorf("the entries at byte %d cannot be read, but those at byte %d can", end, end+at))
		}
	}
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	clear(rest)
	_, err = f.WriteAt(b[last:end+len(rest)], int64(last))
	return errors.Join(err, f.Sync(), f.Close())
}

// frame returns the type of the frame at the start of b, and its size with the header. The size
// is 0 if there is no whole frame.
func frame(b []byte) (kind byte, size int) {
	if len(b) < frameHeader || b[1]|b[2]|b[3] != 0 {
		return 0, 0
	}
	n := uint64(0)
	switch b[0] {
	case frameEntry, frameIndex:
		n = uint64(binary.LittleEndian.Uint32(b[4:]))
	case frameCommit:
	default:
		return 0, 0
	}
	if n = frameHeader + (n+7)&^7; n > uint64(len(b)) {
		return 0, 0
	}
	return b[0], int(n)
}

// lastIntactAppend finds the last append before the first damage in a segment. That append is
// b[last:end], and entries counts all entries in b[:end]. If the segment is full, index is the
// offset of its index block, and otherwise 0.
func lastIntactAppend(b []byte) (last, end, entries, index int) {
	seen, full := 0, 0
	for at := min(segmentHeader, len(b)); ; {
		kind, size := frame(b[at:])
		switch {
		case size == 0:
			return last, end, entries, index
		case kind == frameEntry:
			seen++
		case kind == frameIndex:
			full = at + frameHeader
		case crc32.Checksum(b[end:at], castagnoli) != binary.LittleEndian.Uint32(b[at+4:]):
			return last, end, entries, index
		default:
			last, end, entries, index = end, at+size, seen, full
		}
		at += size
	}
}

// laterAppend returns the offset of an undamaged append in b, or 0 if there is none. b starts with
// a damaged append. Nothing can follow an append that a power failure has interrupted. So a later
// append shows that the damage has another cause.
func laterAppend(b []byte) int {
	for at := frameHeader; at < len(b); at += frameHeader {
		if isEntry(b[at:]) && isAppend(b[at:]) {
			return at
		}
	}
	return 0
}

// isAppend reports whether an undamaged append begins at the start of b.
func isAppend(b []byte) bool {
	for at := 0; ; {
		switch kind, size := frame(b[at:]); {
		case size == 0:
			return false
		case kind == frameCommit:
			return crc32.Checksum(b[:at], castagnoli) == binary.LittleEndian.Uint32(b[at+4:])
		default:
			at += size
		}
	}
}

// isEntry reports whether b begins with an undamaged entry.
func isEntry(b []byte) (ok bool) {
	kind, size := frame(b)
	if kind != frameEntry {
		return false
	}
	length := binary.LittleEndian.Uint32(b[4:])
	defer func() {
		if recover() != nil { // the decoder panics on some damaged entries
			ok = false
		}
	}()
	var l raft.Log
	b = b[frameHeader:size]
	return engine.Decode(b[:length], &l) == nil && unseal(&l) == nil
}
