package raftstore

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"path/filepath"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"github.com/hashicorp/raft-wal/types"
	bolterrors "go.etcd.io/bbolt/errors"
)

// sumSize is the size of a checksum in bytes. The checksum is CRC-32C. Processors compute it in
// hardware, and it detects every burst error of up to 32 bits.
const sumSize = 4

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// checkedLog stores a checksum with every entry of a log, at the end of its Extensions. If a
// flipped bit in an entry went unnoticed, this server's lock table would differ from the
// others.
//
// An entry without a checksum is always damaged. Early releases wrote no checksums, but their entries
// never get here: package datadir refuses such a data directory, by the version in node.json.
type checkedLog struct {
	raft.LogStore
	path string
}

// entrySum covers all fields of an entry, including its index. So GetLog also notices an entry
// that is stored under the wrong index.
func entrySum(l *raft.Log, extensions []byte) uint32 {
	var head [37]byte
	binary.BigEndian.PutUint64(head[0:], l.Index)
	binary.BigEndian.PutUint64(head[8:], l.Term)
	head[16] = byte(l.Type)
	binary.BigEndian.PutUint64(head[17:], uint64(l.AppendedAt.Unix()))
	binary.BigEndian.PutUint32(head[25:], uint32(l.AppendedAt.Nanosecond()))
	binary.BigEndian.PutUint64(head[29:], uint64(len(l.Data)))
	sum := crc32.Update(0, castagnoli, head[:])
	sum = crc32.Update(sum, castagnoli, l.Data)
	return crc32.Update(sum, castagnoli, extensions)
}

// StoreLog implements raft.LogStore.
func (c *checkedLog) StoreLog(l *raft.Log) error { return c.StoreLogs([]*raft.Log{l}) }

// StoreLogs implements raft.LogStore.
func (c *checkedLog) StoreLogs(ls []*raft.Log) error {
	// Change only copies, because Raft sends the same entries to the other servers at the same
	// time.
	copies := make([]raft.Log, len(ls))
	sealed := make([]*raft.Log, len(ls))
	for i, l := range ls {
		copies[i] = *l
		ext := make([]byte, 0, len(l.Extensions)+sumSize)
		ext = append(ext, l.Extensions...)
		copies[i].Extensions = binary.BigEndian.AppendUint32(ext, entrySum(l, l.Extensions))
		sealed[i] = &copies[i]
	}
	return c.LogStore.StoreLogs(sealed)
}

// GetLog implements raft.LogStore.
func (c *checkedLog) GetLog(index uint64, l *raft.Log) error {
	// Clear l first, because the decoder does not set fields that a damaged entry lacks.
	*l = raft.Log{}
	err := c.LogStore.GetLog(index, l)
	switch {
	case errors.Is(err, raft.ErrLogNotFound), errors.Is(err, bolterrors.ErrDatabaseNotOpen), errors.Is(err, types.ErrClosed), isHostError(err):
		return err
	case err != nil:
		return c.damaged(index, fmt.Errorf("it cannot be decoded: %w", err))
	}
	if err := unseal(l); err != nil {
		return c.damaged(index, err)
	}
	if l.Index != index {
		return c.damaged(index, fmt.Errorf("the stored entry has index %d", l.Index))
	}
	return nil
}

// unseal checks the checksum of an entry and removes it.
func unseal(l *raft.Log) error {
	n := len(l.Extensions) - sumSize
	switch {
	case n < 0:
		return errors.New("it has no checksum")
	case entrySum(l, l.Extensions[:n]) != binary.BigEndian.Uint32(l.Extensions[n:]):
		return errors.New("its checksum is wrong")
	}
	l.Extensions = l.Extensions[:n:n]
	if n == 0 {
		l.Extensions = nil // as in the entry that was stored
	}
	return nil
}

func (c *checkedLog) damaged(index uint64, err error) error {
	return Damaged(c.path, fmt.Errorf("entry %d: %w", index, err))
}

// checkedStable stores a checksum with every value that Raft stores besides its log, at the end
// of the value. bbolt has no checksums for values. If a flipped bit in a term or a vote went
// unnoticed, one term could have two leaders.
type checkedStable struct {
	bolt *raftboltdb.BoltStore
	path string
}

// valueSum also covers the key, so that a vote cannot pass for a term.
func valueSum(key, val []byte) uint32 {
	return crc32.Update(crc32.Update(0, castagnoli, key), castagnoli, val)
}

// Set implements raft.StableStore.
func (c *checkedStable) Set(key, val []byte) error {
	sealed := append(make([]byte, 0, len(val)+sumSize), val...)
	return c.bolt.Set(key, binary.BigEndian.AppendUint32(sealed, valueSum(key, val)))
}

// Get implements raft.StableStore.
func (c *checkedStable) Get(key []byte) ([]byte, error) {
	b, err := c.bolt.Get(key)
	if err != nil {
		return nil, err
	}
	n := len(b) - sumSize
	if n < 0 || valueSum(key, b[:n]) != binary.BigEndian.Uint32(b[n:]) {
		return nil, Damaged(c.path, fmt.Errorf("the checksum of %s is wrong", key))
	}
	return b[:n], nil
}

// SetUint64 implements raft.StableStore.
func (c *checkedStable) SetUint64(key []byte, val uint64) error {
	return c.Set(key, binary.BigEndian.AppendUint64(nil, val))
}

// GetUint64 implements raft.StableStore.
func (c *checkedStable) GetUint64(key []byte) (uint64, error) {
	b, err := c.Get(key)
	if err != nil {
		return 0, err
	}
	if len(b) != 8 {
		return 0, Damaged(c.path, fmt.Errorf("%s has %d bytes", key, len(b)))
	}
	return binary.BigEndian.Uint64(b), nil
}

// stableKeys are the keys of the values that Raft stores besides its log. Raft treats a
// missing value as zero. A key with a damaged name would therefore reset a term or a vote. So
// the function Spans (boltfile.go) refuses a file that has any other key among these values.
var stableKeys = []string{"CurrentTerm", keyVoteTerm, keyVoteCandidate}

// checkStable checks all values that Raft stores besides its log.
func (c *checkedStable) checkStable() error {
	for _, key := range stableKeys {
		if _, err := c.Get([]byte(key)); err != nil && !notFound(err) {
			return err
		}
	}
	return nil
}

// damage is the error for a damaged file of Raft's log or snapshots.
type damage struct {
	path string
	err  error
}

// ErrGone tells [Damaged] that the file is missing.
var ErrGone = errors.New("it is gone")

// Damaged returns the error for a damaged file. err says what is wrong with it.
func Damaged(path string, err error) error {
	if known := (*damage)(nil); errors.As(err, &known) {
		return known // err already says which file is damaged
	}
	return &damage{path, err}
}

// Error implements error.
func (d *damage) Error() string {
	var first string // a remedy that keeps the data
	switch {
	case errors.Is(d.err, ErrGone), errors.Is(d.err, fs.ErrNotExist):
		first = "if a file was moved, not copied or not mounted, put it back; if it is lost: "
	case filepath.Base(d.path) == endFile:
		first = "it has no entries, and only helps to detect lost ones; if no other server has the log, delete this one file and start again; otherwise: "
	}
	return fmt.Sprintf("%s is damaged (%v): %sin a cluster, remove this server with lockctl remove, move its data directory away, and start it as a new server; if this is the only server, restore a backup", d.path, d.err, first)
}

// Unwrap returns the error that says what is damaged.
func (d *damage) Unwrap() error { return d.err }
