package history

import (
	"context"
	"slices"
)

// A server that has got a snapshot lacks the records of the entries before it. It copies them from the other
// servers, so that the history outlives them.

// Fetch copies the missing parts of the history from the other servers, the latest first, as far as the limits of
// this store allow. It reports whether some are still missing. Only one goroutine may call it.
func (r Reader) Fetch(ctx context.Context) (incomplete bool) {
	s := r.Store
	if !s.isOn() {
		return false
	}
	select {
	case <-s.loaded:
	case <-ctx.Done():
		return true
	}
	for _, hole := range slices.Backward(s.holes()) {
		for hole.after.before(hole.before) && ctx.Err() == nil {
			blocks, missed := r.fetchSome(ctx, &hole)
			incomplete = incomplete || missed
			if len(blocks) > 0 && !s.adopt(ctx, blocks) {
				return true
			}
		}
	}
	return incomplete
}

// holes returns the spans that no block covers, unless their records have expired.
func (s *Store) holes() (list []stretch) {
	at, expiry := origin, s.expiry()
	for _, b := range s.blocks() {
		if at.before(b.From) && b.First >= expiry {
			list = append(list, stretch{after: at, before: b.From})
		}
		at = b.To
	}
	return list
}

// fetchSome returns the last blocks of a hole in their order, about half a segment, and shortens the hole.
func (r Reader) fetchSome(ctx context.Context, hole *stretch) (blocks []*block, missed bool) {
	limit := min(maxSegment, r.Store.cfg.Bytes/leastSegments) / 2
	for size := int64(0); hole.after.before(hole.before) && size <= limit && ctx.Err() == nil; {
		b, next := r.fetchBlock(ctx, *hole)
		switch {
		case b == nil:
			missed = true
		case b.Last < r.Store.expiry():
			next = hole.after
		default:
			blocks, size = append(blocks, b), size+int64(len(b.data))+filterBytes
		}
		hole.before = next
	}
	slices.Reverse(blocks)
	return blocks, missed
}

// fetchBlock asks for the block at the end of a hole. If no server has it, next is the end of the latest earlier block.
func (r Reader) fetchBlock(ctx context.Context, hole stretch) (b *block, next Position) {
	next = hole.after
	for _, src := range r.Others {
		one, cancel := context.WithTimeout(ctx, sourceWait)
		p, err := src(one, Query{Whole: true, Limit: 1, After: hole.after, Cursor: Cursor{Before: hole.before}})
		cancel()
		at := p.Next.Before
		switch {
		case err != nil || !at.before(hole.before) || at.before(hole.after):
		case p.Gap != nil:
			next = later(next, at)
		case p.Block != nil && eachRecord(p.Data, func(encoded) {}) == nil:
			h := header{From: at, To: hole.before, First: p.Block.First, Last: p.Block.Last, Earliest: p.Block.Earliest}
			return &block{header: h, data: p.Data}, at
		}
	}
	return nil, next
}

// BlockTimes are the times in the header of a block.
type BlockTimes struct{ First, Last, Earliest int64 }

// copyBlock answers a query with Whole: it returns all records of one block that lie in the query's span.
func (c *scan) copyBlock() Page {
	b := c.current()
	if b == nil {
		c.skipHole()
		c.page.Next.Before = later(c.at, c.q.After)
		return c.page
	}
	p := Page{Next: Cursor{Before: later(b.From, c.q.After)}, Block: &BlockTimes{b.First, b.Last, b.Earliest}}
	clip := func(data []byte) error {
		return eachRecord(data, func(e encoded) {
			_, at, err := e.decode()
			at.Epoch = b.From.Epoch
			if err == nil && at.before(c.at) && !at.before(c.q.After) {
				p.Data = append(p.Data, e...)
			}
		})
	}
	err := b.readWith(clip)
	if err != nil {
		return Page{Next: p.Next, Gap: &Span{b.First, b.Last}}
	}
	return p
}

// readWith calls f with the block's records.
func (b *block) readWith(f func(data []byte) error) error {
	if b.segment == nil {
		return f(b.data)
	}
	return b.segment.read(func(get func(*block) ([]byte, error)) error {
		data, err := get(b)
		if err != nil {
			return err
		}
		return f(data)
	})
}

// adoption is a request to the writer to store fetched blocks.
type adoption struct {
	blocks []*block
	stored chan bool
}

// adopt stores fetched blocks, and reports whether that has worked.
func (s *Store) adopt(ctx context.Context, blocks []*block) bool {
	a := adoption{blocks, make(chan bool, 1)}
	select {
	case s.adoptions <- a:
	case <-ctx.Done():
		return false
	}
	select {
	case stored := <-a.stored:
		return stored
	case <-ctx.Done():
		return false
	}
}

// writeFetched gives fetched blocks a segment of their own. It deletes nothing to make room, and leaves room for
// two more segments: otherwise the store would fetch again what it has just deleted.
func (w *writer) writeFetched(blocks []*block) bool {
	size := int64(writeOverhead) + 2*min(maxSegment, w.cfg.Bytes/leastSegments)
	for _, b := range blocks {
		size += int64(len(b.data))
	}
	free := w.cfg.Bytes
	for _, g := range w.segments {
		free -= g.size
	}
	if size > min(free, w.cfg.Room()) {
		return false
	}
	w.flush(true) // the blocks before the hole's end must reach the disk first, because only later ones are written
	g, err := w.newSegment()
	if err == nil {
		g.closed = true
		blocks, err = w.writeNew(g, blocks)
	}
	if err != nil {
		w.cfg.Log.Warn("cannot store the history that other servers have sent; locks are not affected", "error", err)
		return false
	}
	w.note(g, blocks)
	w.sortSegments()
	return true
}
