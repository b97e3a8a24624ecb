package console

import (
	"slices"
	"sync"
	"time"

	"github.com/lockerd/lockerd/fsm"
)

const (
	perLock = 32 // events kept per lock

	// generationBytes is the estimated size at which a generation of the history is full.
	generationBytes = 4 << 20

	// Estimated sizes of a record and of a ring, without their strings. They include the unused
	// room in slices and maps.
	recordBytes, ringBytes = 256, 128
)

// record is an event of a lock.
type record struct {
	Locks           []string
	Owner, Host, By string
	Fence           fsm.Fence
	At              fsm.Millis
	PID             int32
	Kind            fsm.EventKind
	Cause           fsm.Cause
}

func (r *record) bytes() int {
	n := recordBytes + len(r.Owner) + len(r.Host) + len(r.By)
	for _, name := range r.Locks {
		n += 16 + len(name)
	}
	return n
}

// ring keeps the latest events of one lock.
type ring struct {
	records []record
	oldest  int // index in records
	bytes   int
}

func (g *ring) add(r record) {
	g.bytes += r.bytes()
	if len(g.records) < perLock {
		g.records = append(g.records, r)
		return
	}
	g.bytes -= g.records[g.oldest].bytes()
	g.records[g.oldest] = r
	g.oldest = (g.oldest + 1) % perLock
}

// history keeps the latest events of recently used locks. Each lock has its own ring, so a busy
// lock cannot push out the events of a quiet one. To bound the memory, the rings are kept in two
// generations. A new event moves the ring of its lock to the young generation. When the young
// generation is full, it replaces the old one, whose rings are dropped.
type history struct {
	mu         sync.Mutex
	young, old map[string]*ring
	bytes      int        // estimated size of the young generation
	latest     fsm.Millis // time of the last event
	gap        time.Time  // when events were last missed
}

// addBatch records one event, and all events that are already queued in the channel. It reports
// whether one of them changes what a page shows.
func (h *history) addBatch(first fsm.Event, more <-chan fsm.Event) (changed bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	changed = h.add(&first)
	for range len(more) {
		e := <-more
		changed = h.add(&e) || changed
	}
	return changed
}

func (h *history) add(e *fsm.Event) (changed bool) {
	h.latest = e.At
	if e.Kind == fsm.EventRenewed {
		return false // repeated requests would soon fill the ring
	}
	r := record{Locks: e.Locks, Owner: e.Owner, Host: e.Process.Host, By: e.By, Fence: e.Fence, At: e.At, PID: e.Process.PID, Kind: e.Kind, Cause: e.Cause}
	for _, name := range e.Locks {
		if h.young == nil || h.bytes > generationBytes {
			h.young, h.old, h.bytes = make(map[string]*ring), h.young, 0
		}
		g := h.young[name]
		if g == nil {
			if g = h.old[name]; g == nil {
				g = &ring{bytes: ringBytes + len(name)}
			}
			delete(h.old, name)
			h.young[name] = g
		} else {
			h.bytes -= g.bytes
		}
		g.add(r)
		h.bytes += g.bytes
	}
	return true
}

func (h *history) noteGap(at time.Time) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.gap = at
}

// of returns the events of a lock, the newest first.
func (h *history) of(name string) (list []record, latest fsm.Millis, gap time.Time) {
	h.mu.Lock()
	defer h.mu.Unlock()
	g := h.young[name]
	if g == nil {
		g = h.old[name]
	}
	if g != nil {
		list = slices.Concat(g.records[g.oldest:], g.records[:g.oldest])
		slices.Reverse(list)
	}
	return list, h.latest, h.gap
}

// names returns the locks that have events, in no order.
func (h *history) names() []string {
	h.mu.Lock()
	defer h.mu.Unlock()
	names := make([]string, 0, len(h.young)+len(h.old))
	for _, generation := range [...]map[string]*ring{h.young, h.old} {
		for name := range generation {
			names = append(names, name)
		}
	}
	return names
}
