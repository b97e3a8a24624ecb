package history

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/lockerd/lockerd/internal/host/atomicfile"
)

const (
	// writeEvery is how often full blocks are written, and the limits are checked.
	writeEvery = time.Second

	// flushAfter is how long a record waits for its block to fill. After a crash, the log supplies it again.
	flushAfter = 10 * time.Second

	// retryAfter follows a failed write.
	retryAfter = 10 * time.Second

	// A segment has at most this fraction of the history's size and age.
	leastSegments = 16

	// writeOverhead is room for the blocks that bbolt copies when it adds one.
	writeOverhead = 8 * blockBytes

	segmentName = "%012d.db"
)

// writer is the goroutine that changes a store's files.
type writer struct {
	*Store
	segments []*segment // the oldest first
	number   uint64     // of the newest segment
	end      Position   // of the newest block that was stored
	retry    time.Time
	cramped  bool // the lack of room has been logged
}

func (w *writer) run() {
	defer close(w.stopped)
	w.load()
	close(w.loaded)
	t := time.NewTicker(writeEvery)
	defer t.Stop()
	for {
		select {
		case <-t.C:
			if w.makeRoom(0); time.Now().After(w.retry) {
				w.flush(false)
			}
		case done := <-w.flushes:
			w.flush(true)
			close(done)
		case a := <-w.adoptions:
			a.stored <- w.writeFetched(a.blocks)
		case <-w.stop:
			w.flush(true)
			return
		}
	}
}

func (w *writer) load() {
	files, err := os.ReadDir(w.cfg.Dir) // sorted by name
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		w.cfg.Log.Warn("cannot read the history", "error", err)
	}
	for _, f := range files {
		var number uint64
		if _, err := fmt.Sscanf(f.Name(), "%d.db", &number); err != nil || f.Name() != fmt.Sprintf(segmentName, number) {
			continue
		}
		g := w.addSegment(number)
		blocks, err := g.list()
		g.closed = true
		if err != nil {
			w.cfg.Log.Warn("cannot read a part of the history; queries ask the other servers for it", "error", err)
		}
		w.note(g, blocks)
	}
	w.sortSegments()
}

// sortSegments moves the segments with fetched blocks before the later ones.
func (w *writer) sortSegments() {
	slices.SortStableFunc(w.segments, func(a, b *segment) int { return a.end.compare(b.end) })
}

// newSegment adds a segment that has no file yet.
func (w *writer) newSegment() (*segment, error) {
	err := os.Mkdir(w.cfg.Dir, 0o700)
	if err != nil && !errors.Is(err, fs.ErrExist) {
		return nil, err
	}
	return w.addSegment(w.number + 1), nil
}

// writeNew is the first write to a segment. After an error, the segment is gone, unless a file was in its place.
func (w *writer) writeNew(g *segment, blocks []*block) (stored []*block, err error) {
	stored, err = g.write(blocks)
	switch {
	case err == nil:
		_ = atomicfile.SyncDir(w.cfg.Dir) // at worst, a power failure leaves a gap
	case !errors.Is(err, fs.ErrExist):
		w.remove(g)
	}
	return stored, err
}

func (w *writer) addSegment(number uint64) *segment {
	g := &segment{path: filepath.Join(w.cfg.Dir, fmt.Sprintf(segmentName, number))}
	w.segments, w.number = append(w.segments, g), number
	return g
}

// note makes the new blocks of a segment known to queries.
func (w *writer) note(g *segment, blocks []*block) {
	if info, err := os.Stat(g.path); err == nil {
		if g.size = info.Size(); len(blocks) == 0 {
			g.last = info.ModTime().UnixMilli()
		}
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, b := range blocks {
		i, _ := slices.BinarySearchFunc(w.stored, b.To, func(v *block, to Position) int { return v.To.compare(to) })
		switch {
		case w.end.before(b.To):
			if i > 0 && w.stored[i-1].From == b.From {
				w.stored = w.stored[:i-1]
			}
			w.stored, w.end = append(w.stored, b), b.To
		case i == len(w.stored) || b.From.before(w.stored[i].From) && w.stored[i].To != b.To: // it fills a hole
			w.stored = slices.Insert(w.stored, i, b)
		default:
			continue
		}
		g.end = later(g.end, b.To)
		g.first, g.last = min(cmp.Or(g.first, b.Last), b.Last), max(g.last, b.Last)
	}
}

// expiry returns the time before which no record is kept.
func (s *Store) expiry() int64 { return time.Now().Add(-s.cfg.Age).UnixMilli() }

// flush writes the full blocks. It also writes the open block if all is set, or if its records are due.
func (w *writer) flush(all bool) {
	expiry := w.expiry()
	needless := func(b *block) bool { return !w.end.before(b.To) || b.From == b.To || b.Last < expiry }
	w.mu.Lock()
	blocks, dirty := slices.Clone(w.queued), w.dirty
	if all || !dirty.IsZero() && time.Since(dirty) >= flushAfter {
		blocks, w.dirty = w.inMemory(), time.Time{}
	}
	w.mu.Unlock()
	if len(blocks) == 0 {
		return
	}
	left, err := w.write(slices.DeleteFunc(blocks, needless))
	if err != nil && w.Err() == nil {
		w.cfg.Log.Warn("cannot write the history; locks are not affected", "error", err)
	}

	w.mu.Lock()
	defer w.mu.Unlock()
	w.queued = slices.DeleteFunc(w.queued, needless)
	if left == 0 {
		w.err = nil
		return
	}
	w.err, w.retry = cmp.Or(err, w.err), time.Now().Add(retryAfter)
	w.touch()
}

// write stores blocks until room runs out, and returns how many are left.
func (w *writer) write(blocks []*block) (left int, err error) {
	limit := min(maxSegment, w.cfg.Bytes/leastSegments)
	for len(blocks) > 0 {
		n, size := 0, int64(0)
		for ; n < len(blocks) && size <= limit/2; n++ {
			size += int64(len(blocks[n].data))
		}
		if !w.makeRoom(size + writeOverhead) {
			break
		}
		var g *segment
		if len(w.segments) > 0 {
			g = w.segments[len(w.segments)-1]
		}
		isNew := g == nil || g.closed || g.size >= limit || blocks[0].Last-g.first > w.cfg.Age.Milliseconds()/leastSegments
		store := (*segment).write
		if isNew {
			store = w.writeNew
			g, err = w.newSegment()
		}
		if err != nil {
			return len(blocks), err
		}
		stored, err := store(g, blocks[:n])
		switch {
		case err != nil && isNew && !errors.Is(err, fs.ErrExist):
			return len(blocks), err
		case err != nil:
			w.cfg.Log.Warn("cannot extend a file of the history; trying a new one", "error", err)
			g.closed = true
			w.note(g, nil)
			continue
		}
		w.note(g, stored)
		blocks = blocks[n:]
	}
	return len(blocks), nil
}

// makeRoom deletes the oldest segments until the history is within its limits, with this many bytes to
// spare. It reports whether the disk has room for these bytes.
func (w *writer) makeRoom(spare int64) bool {
	room, total := w.cfg.Room(), spare
	for _, g := range w.segments {
		total += g.size
	}
	if room < spare && total > 0 && !w.cramped {
		w.cfg.Log.Warn("the history gives up its oldest records, because the log needs the disk space; make room", "path", w.cfg.Dir)
		w.cramped = true
	}
	expiry := w.expiry()
	for _, g := range slices.Clone(w.segments) {
		if room >= spare && total <= w.cfg.Bytes && g.last >= expiry {
			continue
		}
		if total -= g.size; w.remove(g) {
			room += g.size
		}
	}
	return room >= spare
}

// remove forgets a segment, and reports whether it has deleted the file.
func (w *writer) remove(g *segment) bool {
	w.segments = slices.DeleteFunc(w.segments, func(other *segment) bool { return other == g })
	w.mu.Lock()
	w.stored = slices.DeleteFunc(w.stored, func(b *block) bool { return b.segment == g })
	w.mu.Unlock()
	err := os.Remove(g.path)
	if err != nil && g.size > 0 && !errors.Is(err, fs.ErrNotExist) {
		w.cfg.Log.Warn("cannot delete an old file of the history; delete it by hand", "error", err)
	}
	return err == nil
}
