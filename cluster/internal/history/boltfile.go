package history

import (
	"encoding/binary"
	"hash/fnv"
	"io"
	"os"
	"slices"
)

// These sizes, offsets and flags are from bbolt's internal/common: page.go, meta.go and bucket.go.
const (
	pageHeader, elementSize, bucketHeader = 16, 16, 16
	pageFlags, pageCount                  = 8, 10
	branchPage, leafPage                  = 1, 2

	metaPageSize, metaRoot, metaTx, metaSum, metaSize = 8, 16, 48, 56, 64
)

// No sound segment comes near these limits.
const (
	maxElements = 1 << 16
	maxKey      = 64
	maxValue    = maxSegment
)

var native = binary.NativeEndian

// boltFile reads a bbolt file that may be damaged. bbolt itself trusts every length and page number. It
// can allocate or recurse until the process dies, which recover cannot prevent.
type boltFile struct {
	file     io.ReaderAt
	pageSize int64
	elements int    // counted against maxElements, which also ends a cycle of pages
	buffer   []byte // for value
	err      error  // the first damage; the rest of the file may still be readable

	headers, records bucket
}

// bucket says where the value of each key is.
type bucket map[string]extent

type extent struct{ at, size int64 }

// openBolt finds the keys of the last transaction.
func openBolt(file io.ReaderAt) *boltFile {
	f := &boltFile{file: file, pageSize: int64(os.Getpagesize())}
	var root, latest uint64
	for page := range int64(2) {
		meta, sum := f.value(extent{page*f.pageSize + pageHeader, metaSize}), fnv.New64a()
		if meta == nil {
			continue
		}
		_, _ = sum.Write(meta[:metaSum]) // it never fails
		if tx := native.Uint64(meta[metaTx:]); sum.Sum64() == native.Uint64(meta[metaSum:]) && tx >= latest {
			f.pageSize, root, latest = int64(native.Uint32(meta[metaPageSize:])), native.Uint64(meta[metaRoot:]), tx
		}
	}
	top := bucket{}
	f.walk(int64(root)*f.pageSize, top)
	f.headers, f.records = f.bucket(top[string(headersBucket)]), f.bucket(top[string(recordsBucket)])
	return f
}

func (f *boltFile) fail(err error) {
	if f.err == nil {
		f.err = err
	}
}

// value returns a part of the file, or nil. The bytes are valid until the next call.
func (f *boltFile) value(e extent) []byte {
	if e.at < 0 || e.size > maxValue {
		f.fail(errDamaged)
		return nil
	}
	f.buffer = slices.Grow(f.buffer[:0], int(e.size))[:e.size]
	_, err := f.file.ReadAt(f.buffer, e.at)
	if err != nil {
		f.fail(err)
		return nil
	}
	return f.buffer
}

func (f *boltFile) bucket(e extent) bucket {
	b, head := bucket{}, f.value(extent{e.at, bucketHeader})
	switch {
	case head == nil || e.size < bucketHeader:
		f.fail(errDamaged)
	case native.Uint64(head) == 0: // a small bucket contains its only page
		f.walk(e.at+bucketHeader, b)
	default:
		f.walk(int64(native.Uint64(head))*f.pageSize, b)
	}
	return b
}

// walk adds the keys of the tree whose root page is at that offset.
func (f *boltFile) walk(root int64, b bucket) {
	seen := make(map[int64]bool)
	for pages := []int64{root}; len(pages) > 0; pages = pages[1:] {
		if seen[pages[0]] {
			f.fail(errDamaged)
			continue
		}
		seen[pages[0]] = true
		head := f.value(extent{pages[0], pageHeader})
		if head == nil {
			continue
		}
		flags, count := native.Uint16(head[pageFlags:]), int(native.Uint16(head[pageCount:]))
		f.elements += count
		if f.elements > maxElements || flags != branchPage && flags != leafPage {
			f.fail(errDamaged)
			continue
		}
		at := pages[0] + pageHeader
		for e := range slices.Chunk(slices.Clone(f.value(extent{at, int64(count) * elementSize})), elementSize) {
			// A branch has a page number at byte 8. A leaf has flags, an offset, and the sizes of key and value.
			key := extent{at + int64(native.Uint32(e[4:])), int64(native.Uint32(e[8:]))}
			switch {
			case flags == branchPage:
				pages = append(pages, int64(native.Uint64(e[8:]))*f.pageSize)
			case key.size > maxKey:
				f.fail(errDamaged)
			default:
				b[string(f.value(key))] = extent{key.at + key.size, int64(native.Uint32(e[12:]))}
			}
			at += elementSize
		}
	}
}

// header returns the header with this key.
func (f *boltFile) header(key string) (header, error) {
	e := f.headers[key]
	if e.size > 2*filterBytes {
		return header{}, errDamaged
	}
	return decodeHeader(f.value(e))
}
