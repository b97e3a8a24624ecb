package history

import (
	"bytes"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/lockerd/lockerd/fsm/schema"
)

const (
	// maxQueued limits the full blocks that wait for the disk. Beyond it, the oldest one is lost.
	maxQueued = 256

	// flushWait is how long a snapshot or the server's stop waits for the history.
	flushWait = 2 * time.Second
)

var errOverflow = errors.New("its disk is too full or too slow")

// Config has the settings of a [Store].
type Config struct {
	Dir   string // "" keeps no records
	Age   time.Duration
	Bytes int64

	// Room returns how many more bytes the history may take on its disk. If the number is negative, the
	// history gives space back.
	Room func() int64

	Log hclog.Logger
}

// Store is the history of one server. Any goroutine may call its methods.
type Store struct {
	cfg     Config
	started int64

	jobs *index

	loaded    chan struct{}      // closed when stored has the blocks of earlier processes
	flushes   chan chan struct{} // the writer closes each of these channels after a write
	adoptions chan adoption
	stop      chan struct{}
	stopped   chan struct{}
	scans     chan struct{} // a semaphore

	mu     sync.Mutex // never held during I/O
	stored []*block   // sorted by To, like queued
	queued []*block
	open   *block
	now    schema.Moment // of the last entry
	opened int64         // the time of the first record in open
	dirty  time.Time     // since when open has unwritten records, or zero
	err    error         // why records do not reach the disk

	lacksExit    map[schema.Fence]lateExit // runs in open
	lateExits    []schema.Release          // the index may have read their records before they came
	waits, holds Histogram
}

// New returns a store that accepts records at once. [Store.Start] opens its files.
func New(c Config) *Store {
	now := time.Now().UnixMilli()
	return &Store{
		cfg: c, started: now, open: newBlock(origin, now), lacksExit: map[schema.Fence]lateExit{},
		loaded: make(chan struct{}), flushes: make(chan chan struct{}), stop: make(chan struct{}), stopped: make(chan struct{}),
		scans: make(chan struct{}, maxScans), jobs: newIndex(), adoptions: make(chan adoption),
	}
}

func (s *Store) isOn() bool { return s.cfg.Dir != "" }

// Start starts the writer. The caller must own the directory, and call [Store.Close] once.
func (s *Store) Start() {
	if s.isOn() {
		go (&writer{Store: s}).run()
	}
}

// Close writes the remaining records, and ends the writer. It abandons a writer whose disk hangs.
func (s *Store) Close() {
	if s.isOn() {
		close(s.stop)
		select {
		case <-s.stopped:
		case <-time.After(flushWait):
		}
	}
}

// Flush writes all records, or gives up after a short time. Call it before a snapshot is stored, because
// a restart replays only the entries after the snapshot.
func (s *Store) Flush() {
	if !s.isOn() {
		return
	}
	done, timeout := make(chan struct{}), time.After(flushWait)
	select {
	case s.flushes <- done:
		select {
		case <-done:
		case <-timeout:
		}
	case <-timeout:
	}
}

// Err says why the store loses records, or returns nil.
func (s *Store) Err() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.err
}

// head returns the position after the last applied entry, and the time of that entry.
func (s *Store) head() (Position, schema.Moment) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.open.To, s.now
}

// end returns the position after the last known record.
func (s *Store) end() Position {
	list := s.blocks()
	return list[len(list)-1].To
}

// add appends a record to the open block. The caller holds s.mu.
func (s *Store) add(r *Record) (offset int) {
	if !s.isOn() {
		return 0
	}
	b := s.open
	if full := len(b.data) >= blockBytes; full || len(b.data) > 0 && r.Ended-s.opened > blockTime.Milliseconds() {
		b = newBlock(b.To, b.Last)
		if s.replaceOpen(b); full {
			b.data = make([]byte, 0, blockBytes+1024)
		}
	}
	if offset = len(b.data); offset == 0 {
		s.opened = r.Ended
	}
	b.data = appendRecord(b.data, b.To, r)
	b.To.Seq++
	b.First, b.Last, b.Earliest = min(b.First, r.Ended), max(b.Last, r.Ended), min(b.Earliest, r.Began)
	s.touch()
	return offset
}

func (s *Store) touch() {
	if s.dirty.IsZero() {
		s.dirty = time.Now()
	}
}

// replaceOpen queues the open block for the writer. The caller holds s.mu.
func (s *Store) replaceOpen(next *block) {
	if len(s.queued) == maxQueued {
		if s.queued = slices.Delete(s.queued, 0, 1); s.err == nil {
			s.err = errOverflow
		}
	}
	if s.isOn() && s.open.From != s.open.To {
		s.queued = append(s.queued, s.open)
	}
	s.open, s.dirty = next, time.Time{}
	clear(s.lacksExit)
}

// inMemory returns the queued blocks, and a copy of the open one. The caller holds s.mu.
func (s *Store) inMemory() []*block {
	return append(slices.Clone(s.queued), &block{header: s.open.header, data: bytes.Clone(s.open.data)})
}

// blocks returns all blocks, sorted by To.
func (s *Store) blocks() []*block {
	s.mu.Lock()
	defer s.mu.Unlock()
	list := slices.Clone(s.stored)
	for _, b := range s.inMemory() {
		if len(list) == 0 || !b.To.before(list[len(list)-1].To) { // otherwise it is from a replay
			list = append(list, b)
		}
	}
	return list
}
