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
	boltMaxPage    = 64 << 10
)

// The buckets of raft-boltdb: the log, which maps each index to an entry, and the other values
// that Raft stores.
const (
	boltLogs   = "logs"
	boltStable = "conf"
)

// boltWait is how long to wait for a file that another process has open.
const boltWait = time.Second

// Spans reads a whole bbolt file, and returns which log entries it contains. Call it before opening the
// file for writing. When bbolt opens a file for writing, it also reads all of it, but on its own
// goroutine, where a panic from damaged data would crash lockerd. Spans meets the damage first, on the
// caller's goroutine, where the panic can be recovered.
func Spans(path string) (logSpans, error) {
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
	f, err := os.Open(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	defer func() { _ = f.Close() }()
	info, err := f.Stat()
	if err != nil {
		return err
	}
	if info.Size() == 0 {
		return nil
	}
	head := make([]byte, 2*boltMaxPage)
	n, err := f.ReadAt(head, 0)
	if err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	head = head[:n]
	var pages, last uint64
	pageSize := int64(os.Getpagesize())
	for _, at := range []int{boltPageHeader, int(pageSize) + boltPageHeader} {
		if len(head) < at+boltMetaSize {
			continue
		}
		meta := head[at : at+boltMetaSize]
		sum := fnv.New64a()
		_, _ = sum.Write(meta[:boltMetaSize-8])
		if binary.NativeEndian.Uint32(meta) != boltMagic || binary.NativeEndian.Uint64(meta[boltMetaSize-8:]) != sum.Sum64() {
			continue
		}
		pageSize = int64(binary.NativeEndian.Uint32(meta[8:]))
		if txid := binary.NativeEndian.Uint64(meta[48:]); txid >= last {
			last, pages = txid, binary.NativeEndian.Uint64(meta[40:])
		}
	}
	switch {
	case pages == 0:
		return errors.New("it is not a log of Raft")
	case info.Size() < int64(pages)*pageSize:
		return fmt.Errorf("it is too short: it has %d bytes of %d", info.Size(), int64(pages)*pageSize)
	}
	return nil
}
