package raftstore

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/fnv"
	"io"
	"io/fs"
	"os"
	"slices"
	"time"

	"go.etcd.io/bbolt"
)

// A bbolt file begins with two pages. Each has a header of 16 bytes and a meta record. If both
// records are valid, bbolt uses the one with the later transaction (bbolt,
// internal/common/meta.go).
const (
	boltMagic      = 0xED0CDAED
	boltPageHeader = 16
	boltMetaSize   = 64
)

// The buckets of raft-boltdb: the log, which maps each index to an entry, and the other values
// that Raft stores.
const (
	boltLogs   = "logs"
	boltStable = "conf"
)

// boltWait is how long to wait for a file that another process has open.
const boltWait = time.Second

// readSpans reads a whole bbolt file, and returns which log entries it contains. Call it before opening the
// file for writing. When bbolt opens a file for writing, it also reads all of it, but on its own
// goroutine, where a panic from damaged data would crash lockerd. Spans meets the damage first, on the
// caller's goroutine, where the panic can be recovered.
func readSpans(path string) (logSpans, error) {
	if err := checkBoltSize(path); err != nil {
		return nil, err
	}
	if info, err := os.Stat(path); err != nil || info.Size() == 0 {
		return nil, nil // the file is new, so it has no entries yet
	}
	db, err := bbolt.Open(path, 0o600, &bbolt.Options{ReadOnly: true, Timeout: boltWait})
	if err != nil {
		return nil, err
	}
	defer func() { _ = db.Close() }()
	var spans logSpans
	buckets := 0
	err = db.View(func(tx *bbolt.Tx) error {
		return tx.ForEach(func(name []byte, b *bbolt.Bucket) error {
			buckets++
			switch string(name) {
			case boltLogs:
				return b.ForEach(func(key, _ []byte) error { return spans.note(key) })
			case boltStable:
				return b.ForEach(func(key, _ []byte) error {
					if !slices.Contains(stableKeys, string(key)) {
						return fmt.Errorf("it has a key %q, which Raft does not use", key)
					}
					return nil
				})
			}
			return fmt.Errorf("it has a bucket %q, which Raft does not use", name)
		})
	})
	if err == nil && buckets == 1 {
		err = errors.New("one of Raft's two buckets is missing") // both are created together
	}
	return spans, err
}

// checkBoltSize checks that a bbolt file is at least as long as its meta record says. bbolt
// maps the file into memory, and reads it on its own goroutines. There, a read beyond the end
// of the file causes a fault that lockerd cannot catch. A file that does not exist or is empty
// counts as new, and is accepted.
func checkBoltSize(path string) error {
	meta, err := readBoltMeta(path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil
	case err != nil, meta.fileSize == 0:
		return err
	case meta.size == 0:
		return errors.New("it is not a log of Raft")
	case meta.fileSize < meta.size:
		return fmt.Errorf("it is too short: it has %d bytes of %d", meta.fileSize, meta.size)
	}
	return nil
}

// boltMeta is the later valid meta record of a file. Without one, transaction and size are 0.
type boltMeta struct {
	transaction uint64
	size        int64 // the bytes that the file must have
	fileSize    int64 // the bytes that it has
}

func readBoltMeta(path string) (latest boltMeta, err error) {
	f, err := os.Open(path)
	if err != nil {
		return latest, err
	}
	defer func() { _ = f.Close() }()
	meta := make([]byte, boltMetaSize)
	for _, at := range []int{boltPageHeader, os.Getpagesize() + boltPageHeader} {
		_, err := f.ReadAt(meta, int64(at))
		if errors.Is(err, io.EOF) {
			continue
		}
		if err != nil {
			return latest, err
		}
		sum := fnv.New64a()
		_, _ = sum.Write(meta[:boltMetaSize-8])
		if binary.NativeEndian.Uint32(meta) != boltMagic || binary.NativeEndian.Uint64(meta[boltMetaSize-8:]) != sum.Sum64() {
			continue
		}
		pageSize, pages := binary.NativeEndian.Uint32(meta[8:]), binary.NativeEndian.Uint64(meta[40:])
		if txid := binary.NativeEndian.Uint64(meta[48:]); txid >= latest.transaction {
			latest.transaction, latest.size = txid, int64(pages)*int64(pageSize)
		}
	}
	info, err := f.Stat() // last, because a running bbolt extends the file before it writes a meta record
	if err != nil {
		return latest, err
	}
	latest.fileSize = info.Size()
	return latest, nil
}
