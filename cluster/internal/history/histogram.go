package history

import (
	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/view"
	"github.com/lockerd/lockerd/fsm/schema"
)

// Runs is the input for the metrics of jobs.
type Runs struct {
	Waits, Holds Histogram
	Schedules    []schema.Schedule
	Pools        []Pool
	Services     []*view.ServiceCount
	MoreServices int      // the locks with named jobs that Services leaves out
	Trouble      api.Jobs // the jobs that need attention
}

// bounds are the upper limits of a histogram's buckets, in milliseconds.
var bounds = [...]int64{10, 100, 1000, 10_000, 60_000, 300_000, 900_000, 3600_000, 4 * 3600_000, 24 * 3600_000}

// Histogram counts durations.
type Histogram struct {
	counts [len(bounds) + 1]uint64
	sum    int64
}

func (h *Histogram) add(ms int64) {
	i := 0
	for i < len(bounds) && ms > bounds[i] {
		i++
	}
	h.counts[i]++
	h.sum += ms
}

// Seconds returns the histogram as Prometheus wants it, with cumulative buckets.
func (h Histogram) Seconds() (count uint64, sum float64, buckets map[float64]uint64) {
	buckets = make(map[float64]uint64)
	for i, bound := range bounds {
		count += h.counts[i]
		buckets[float64(bound)/1000] = count
	}
	return count + h.counts[len(bounds)], float64(h.sum) / 1000, buckets
}

// Durations returns how long the grants since this process began have waited, and how long the holds
// have lasted.
func (s *Store) Durations() (waits, holds Histogram) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.waits, s.holds
}
