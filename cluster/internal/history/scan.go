package history

import (
	"context"
	"slices"
	"sort"
	"time"
)

const (
	// maxScans limits the processors that queries take from a server, and the goroutines that a hanging
	// disk can block.
	maxScans = 2

	// scanTime is the time after which a scan returns its page, however few records it has found.
	scanTime = 250 * time.Millisecond
)

// Scan is the [Source] of this server's own records from q.After to q.Cursor.Before. It sets only the
// page's Data, Gap, Next and Since.
func (s *Store) Scan(ctx context.Context, q Query) (Page, error) {
	if !s.isOn() {
		return unknown(q), nil
	}
	page := make(chan Page, 1)
	select {
	case s.scans <- struct{}{}:
		go func() {
			defer func() { <-s.scans }()
			select {
			case <-s.loaded:
				c := scan{q: q, blocks: s.blocks(), at: q.Cursor.Before, until: time.Now().Add(scanTime), seen: map[string]bool{}}
				page <- c.run()
			case <-ctx.Done():
			}
		}()
	case <-ctx.Done():
	}
	select {
	case p := <-page:
		return p, nil
	case <-ctx.Done():
		return Page{}, context.Cause(ctx)
	}
}

// unknown is the answer of a server that has none of the records.
func unknown(q Query) Page {
	return Page{Gap: &Span{To: time.Now().UnixMilli()}, Next: Cursor{Before: q.After}}
}

// scan fills one page. It reads the blocks from the newest to the oldest.
type scan struct {
	q      Query
	blocks []*block
	at     Position // the records from here on are done
	until  time.Time

	page  Page
	count int
	seen  map[string]bool // for Query.Distinct
	found []encoded       // a buffer
}

func (c *scan) run() Page {
	if c.q.Whole {
		return c.copyBlock()
	}
	for c.goesOn() {
		b := c.current()
		switch {
		case b == nil:
			c.skipHole()
		case !c.needs(b):
			c.leave(b)
		case b.segment == nil:
			_ = c.read(b, b.data) // the data has never left memory
		case b.segment.read(func(get func(*block) ([]byte, error)) error { return c.readAll(b.segment, get) }) != nil:
			if b = c.current(); b != nil {
				c.gap(b.From, Span{b.First, b.Last})
			}
		}
	}
	c.page.Next.Before = later(c.at, c.q.After)
	return c.page
}

func (c *scan) isFull() bool { return c.count >= c.q.limit() || len(c.page.Data) >= MaxPageBytes }

func (c *scan) goesOn() bool {
	return c.q.After.before(c.at) && origin.before(c.at) && !c.isFull() && (c.at == c.q.Cursor.Before || time.Now().Before(c.until))
}

// index returns the first block that reaches c.at.
func (c *scan) index() int {
	return sort.Search(len(c.blocks), func(i int) bool { return !c.blocks[i].To.before(c.at) })
}

// current returns the block with the position before c.at, or nil.
func (c *scan) current() *block {
	if i := c.index(); i < len(c.blocks) && c.blocks[i].From.before(c.at) {
		return c.blocks[i]
	}
	return nil
}

func (c *scan) needs(b *block) bool {
	return c.q.wantsTime(b.Earliest, b.Last) && (b.segment == nil || !c.q.isForOneLock() || b.Names.mayHave(c.q.Lock))
}

func (c *scan) leave(b *block) {
	if c.at = b.From; b.From == origin {
		c.page.Since = b.First
	}
}

// skipHole moves over positions that no block covers.
func (c *scan) skipHole() {
	i, from, span := c.index(), origin, Span{To: time.Now().UnixMilli()}
	if i < len(c.blocks) {
		span.To = c.blocks[i].First
	}
	if i > 0 {
		from, span.From = c.blocks[i-1].To, c.blocks[i-1].Last
	}
	c.gap(from, span)
}

// gap notes that the records back to a position are missing. A gap gets a page of its own. Query.Until
// does not matter, because a missing hold may have begun long before the gap.
func (c *scan) gap(from Position, span Span) {
	if span.To < c.q.Since {
		c.at = from
		return
	}
	if c.until = (time.Time{}); c.at == c.q.Cursor.Before {
		c.at, c.page.Gap = from, &span
	}
}

// readAll reads on for as long as the blocks are in the open segment g.
func (c *scan) readAll(g *segment, get func(*block) ([]byte, error)) error {
	for b := c.current(); b != nil && b.segment == g && c.goesOn(); b = c.current() {
		if !c.needs(b) {
			c.leave(b)
			continue
		}
		data, err := get(b)
		if err == nil {
			err = c.read(b, data)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (c *scan) read(b *block, data []byte) error {
	c.found = c.found[:0]
	err := eachRecord(data, func(e encoded) {
		if c.q.wantsLocks(e) {
			c.found = append(c.found, e)
		}
	})
	if err != nil {
		return err
	}
	for _, e := range slices.Backward(c.found) {
		locks := e.eachLock(func([]byte) {})
		if c.q.Distinct && (e.kind() != Hold || c.seen[string(locks)]) {
			continue
		}
		r, at, err := e.decode()
		if err != nil {
			return err
		}
		if at.Epoch = b.From.Epoch; !at.before(c.at) || at.before(c.q.After) || !c.q.wants(&r) {
			continue
		}
		if c.q.Distinct {
			c.seen[string(locks)] = true
		}
		if c.q.Pools && !r.ShowsPool() {
			continue
		}
		if c.page.Data, c.count, c.at = append(c.page.Data, e...), c.count+1, at; c.isFull() && at != b.From {
			return nil
		}
	}
	c.leave(b)
	return nil
}
