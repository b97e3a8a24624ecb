package health

import (
	"slices"
	"sync"
	"time"
)

// MaxLag is how long a server may lack an entry of the leader's log, and still count. It is a time, because
// the followers of a busy cluster always lack some entries.
const MaxLag = 5 * time.Second

const maxLogEnds = 256

// Growth remembers how a leader's log has grown in its term. The zero value is ready for use.
type Growth struct {
	mu   sync.Mutex
	ends []logEnd // the oldest first
}

type logEnd struct {
	index uint64
	seen  time.Time
}

// Note records the last index of the log. The first call must include the term's first entry.
func (g *Growth) Note(index uint64, now time.Time) {
	g.mu.Lock()
	defer g.mu.Unlock()
	n := len(g.ends)
	if n > 0 && g.ends[n-1].index >= index {
		return
	}
	if n == maxLogEnds {
		g.thin(now)
	}
	g.ends = append(g.ends, logEnd{index, now})
}

// thin drops the record whose loss falsifies a lag by the smallest fraction.
func (g *Growth) thin(now time.Time) {
	loss := func(i int) float64 {
		before := g.ends[i-1].seen
		return float64(g.ends[i+1].seen.Sub(before)) / float64(now.Sub(before))
	}
	least := 1
	for i := 2; i < len(g.ends)-1; i++ {
		if loss(i) < loss(least) {
			least = i
		}
	}
	g.ends = slices.Delete(g.ends, least, least+1)
}

// Lag judges a server that stores the log up to the index matched. It returns for how long, at least, the server
// has lacked an entry. A server without the term's first entry is behind at once: it may have lagged for days.
func (g *Growth) Lag(matched uint64, now time.Time) (lag time.Duration, behind bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	i := slices.IndexFunc(g.ends, func(e logEnd) bool { return e.index > matched })
	if i < 0 {
		return 0, false
	}
	lag = max(now.Sub(g.ends[i].seen), 0)
	return lag, i == 0 || lag >= MaxLag
}
