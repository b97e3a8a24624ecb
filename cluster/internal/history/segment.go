package history

import (
	"cmp"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"maps"
	"os"
	"runtime/debug"
	"slices"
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
	mu   sync.RWMutex // a write reuses pages

	// Only the writer uses these.
	size        int64
	first, last int64    // the lowest and the highest header.Last
	end         Position // the highest header.To
	closed      bool     // it gets no more blocks: it is from an earlier process, or has had an error
	made        bool     // this process has created the file
	sum         uint32   // of the whole file, after the last write
}

// update runs a transaction. bbolt gets only a new file, or one that is exactly as bbolt has left it.
func (g *segment) update(f func(*bbolt.Tx) error) (err error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	flags := os.O_RDWR
	if !g.made {
		flags |= os.O_CREATE | os.O_EXCL
	}
	file, err := os.OpenFile(g.path, flags, 0o600)
	if err != nil {
		return err
	}
	defer file.Close() // unless bbolt has closed it
	g.made = true
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true)) // a disk error in mapped memory is a fault
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("%w: %v", errDamaged, p)
		}
		if err != nil {
			err = fmt.Errorf("%s: %w", g.path, err)
		}
	}()
	sum, err := sumOf(file)
	if err != nil || sum != g.sum {
		return cmp.Or(err, errDamaged)
	}
	db, err := bbolt.Open(g.path, 0o600, &bbolt.Options{
		MmapFlags: populate, InitialMmapSize: 2 * maxSegment, Timeout: time.Second, NoStatistics: true,
		OpenFile: func(string, int, os.FileMode) (*os.File, error) { return file, nil },
	})
	if err != nil {
		return err
	}
	db.AllocSize = 0
	err = db.Update(f)
	if err == nil {
		g.sum, err = sumOf(file)
	}
	return errors.Join(err, db.Close()) // after a panic, Close could wait for ever
}

func sumOf(file *os.File) (uint32, error) {
	sum := crc32.New(castagnoli)
	_, err := io.Copy(sum, io.NewSectionReader(file, 0, 4*maxSegment))
	return sum.Sum32(), err
}

// populate makes the kernel read the file during mmap(2). Go can collect garbage while a thread is in a
// system call, but not while a thread waits for a page. So a slow disk would otherwise delay grants.
const populate = unix.MAP_POPULATE

// write stores blocks, and returns them without their data.
func (g *segment) write(blocks []*block) (stored []*block, err error) {
	err = g.update(func(tx *bbolt.Tx) error {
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
	return stored, err
}

// view opens the file for one call of f.
func (g *segment) view(f func(*boltFile) error) error {
	g.mu.RLock()
	defer g.mu.RUnlock()
	file, err := os.Open(g.path)
	if err != nil {
		return err
	}
	defer file.Close()
	err = f(openBolt(file))
	if err != nil {
		return fmt.Errorf("%s: %w", g.path, err)
	}
	return nil
}

// read calls f with a function that returns the records of a block. They are valid until its next call.
func (g *segment) read(f func(get func(*block) ([]byte, error)) error) error {
	return g.view(func(file *boltFile) error {
		return f(func(b *block) ([]byte, error) {
			h, err := file.header(string(b.key())) // the block may have grown since the query began
			data := file.value(file.records[string(b.key())])
			if err != nil || h.To.before(b.To) || checksum(data) != h.Sum {
				return nil, errDamaged
			}
			return data, nil
		})
	})
}

// list returns the blocks of a file that an earlier process has written. It may return some with an error.
func (g *segment) list() (blocks []*block, err error) {
	err = g.view(func(file *boltFile) error {
		for _, key := range slices.Sorted(maps.Keys(file.headers)) {
			h, err := file.header(key)
			if err != nil || string(h.key()) != key {
				file.fail(errDamaged)
				continue
			}
			blocks = append(blocks, &block{header: h, segment: g})
		}
		return file.err
	})
	return blocks, err
}
