package history

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"runtime/debug"
	"sync"
	"time"

	"go.etcd.io/bbolt"
	"golang.org/x/sys/unix"
)

// maxSegment is the size at which a segment is full. bbolt never shrinks a file, so the history frees
// space by deleting whole segments.
const maxSegment = 8 << 20

var headersBucket, recordsBucket = []byte("headers"), []byte("records")

// segment is a bbolt file with blocks. It is open only during a read or a write, so that the history
// does not stay mapped in the server's memory.
type segment struct {
	path string
	mu   sync.RWMutex // bbolt would poll for its file lock

	// Only the writer uses these.
	size        int64
	first, last int64 // the lowest and the highest header.Last
	closed      bool  // after an error, it gets no more blocks
}

// use opens the file for one call of f. bbolt panics or faults on damaged data; use returns an error then.
func (g *segment) use(o bbolt.Options, f func(*bbolt.DB, *os.File) error) (err error) {
	var lock sync.Locker = &g.mu
	if o.ReadOnly {
		lock = g.mu.RLocker()
	}
	lock.Lock()
	defer lock.Unlock()
	var file *os.File
	o.Timeout, o.NoStatistics = time.Second, true
	o.OpenFile = func(path string, flags int, mode os.FileMode) (_ *os.File, err error) {
		file, err = os.OpenFile(path, flags, mode)
		return file, err
	}
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		if p := recover(); p != nil {
			_ = unix.Flock(int(file.Fd()), unix.LOCK_UN) // the mapping of a failed Open would keep the lock
			_ = file.Close()
			err = fmt.Errorf("%w: %v", errDamaged, p)
		}
		if err != nil {
			err = fmt.Errorf("%s: %w", g.path, err)
		}
	}()
	db, err := bbolt.Open(g.path, 0o600, &o)
	if err != nil {
		return err
	}
	if o.ReadOnly {
		defer func() { _ = db.Close() }()
		return f(db, file)
	}
	return errors.Join(f(db, file), db.Close()) // after a panic in a write, Close could wait for ever
}

// populate makes the kernel read the file during mmap(2). Go can collect garbage while a thread is in a
// system call, but not while a thread waits for a page. So a slow disk would otherwise delay grants.
const populate = unix.MAP_POPULATE

// write stores blocks, and returns them without their data.
func (g *segment) write(blocks []*block) (stored []*block, err error) {
	err = g.use(bbolt.Options{MmapFlags: populate, InitialMmapSize: 2 * maxSegment}, func(db *bbolt.DB, _ *os.File) error {
		db.AllocSize = 0
		return db.Update(func(tx *bbolt.Tx) error {
			headers, err1 := tx.CreateBucketIfNotExists(headersBucket)
			records, err2 := tx.CreateBucketIfNotExists(recordsBucket)
			err := errors.Join(err1, err2)
			for i := 0; i < len(blocks) && err == nil; i++ {
				s := blocks[i].storedIn(g)
				stored = append(stored, s)
				err = errors.Join(headers.Put(s.key(), s.encode()), records.Put(s.key(), blocks[i].data))
			}
			return err
		})
	})
	return stored, err
}

// read calls f with a function that returns the records of a block. They are valid until f returns.
func (g *segment) read(f func(get func(*block) ([]byte, error)) error) error {
	return g.use(bbolt.Options{ReadOnly: true, MmapFlags: populate}, func(db *bbolt.DB, _ *os.File) error {
		return db.View(func(tx *bbolt.Tx) error {
			headers, records := tx.Bucket(headersBucket), tx.Bucket(recordsBucket)
			if headers == nil || records == nil {
				return errDamaged
			}
			return f(func(b *block) ([]byte, error) {
				h, err := decodeHeader(headers.Get(b.key())) // the block may have grown since the query began
				if data := records.Get(b.key()); err == nil && !h.To.before(b.To) && checksum(data) == h.Sum {
					return data, nil
				}
				return nil, errDamaged
			})
		})
	})
}

// list returns the blocks of a file that an earlier process has written. It may return some with an error.
func (g *segment) list() (blocks []*block, err error) {
	err = g.use(bbolt.Options{ReadOnly: true}, func(db *bbolt.DB, file *os.File) error {
		return db.View(func(tx *bbolt.Tx) (damage error) {
			t := tree{file: file, pageSize: db.Info().PageSize, seen: map[uint64]bool{}}
			if !t.isSound(tx.Cursor().Bucket()) || !t.isSound(tx.Bucket(headersBucket)) || !t.isSound(tx.Bucket(recordsBucket)) {
				return errDamaged
			}
			c := tx.Bucket(headersBucket).Cursor()
			for key, value := c.First(); key != nil; key, value = c.Next() {
				if h, err := decodeHeader(value); err == nil {
					blocks = append(blocks, &block{header: h, segment: g})
				} else {
					damage = err
				}
			}
			return damage
		})
	})
	return blocks, err
}

// tree checks that the pages of buckets form a tree. bbolt would follow a cycle until memory runs out,
// and its own check runs on a goroutine where a fault cannot be caught.
type tree struct {
	file     *os.File
	pageSize int
	seen     map[uint64]bool
}

func (t tree) isSound(b *bbolt.Bucket) bool {
	return b != nil && (b.Root() == 0 || t.walk(uint64(b.Root()))) // a small bucket has no page of its own
}

// walk knows the layout of a page from bbolt's internal/common/page.go.
func (t tree) walk(id uint64) bool {
	const branch, leaf, headerSize, elementSize = 1, 2, 16, 16
	page := make([]byte, t.pageSize)
	if _, err := t.file.ReadAt(page, int64(id)*int64(t.pageSize)); err != nil || t.seen[id] {
		return false
	}
	t.seen[id] = true
	flags, count := binary.NativeEndian.Uint16(page[8:]), int(binary.NativeEndian.Uint16(page[10:]))
	if flags != branch || count == 0 || headerSize+count*elementSize > len(page) {
		return flags == leaf
	}
	for i := range count {
		if !t.walk(binary.NativeEndian.Uint64(page[headerSize+i*elementSize+8:])) {
			return false
		}
	}
	return true
}
