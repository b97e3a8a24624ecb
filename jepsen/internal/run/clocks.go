package run

import (
	"context"
	"errors"
	"io/fs"
	"path/filepath"
	"time"

	"github.com/lockerd/lockerd/internal/rules/ctxtime"
	"github.com/lockerd/lockerd/jepsen/internal/db"
	"github.com/lockerd/lockerd/jepsen/internal/history"
)

// clockFile is the name of the file with the clock samples of a run. The file exists only if
// the run's servers have clocks that can be set.
const clockFile = "clocks.jsonl"

// ClockSample is one reading of a server's clocks, taken by the server itself.
type ClockSample struct {
	Time   time.Duration `json:"time"` // since the start of the history
	Node   string        `json:"node"`
	Offset time.Duration `json:"offset"` // how far the wall clock is ahead
	Rate   float64       `json:"rate"`   // the monotonic clock's rate since the previous sample
}

// watchClocks samples the clocks of all nodes, if they can be set.
func (s *session) watchClocks(ctx context.Context) {
	if !s.Clocks {
		return
	}
	last := map[string]db.Clock{}
	for ctxtime.Sleep(ctx, lookEvery) == nil {
		for _, n := range s.cluster.Nodes {
			now, err := n.Clock()
			was := last[n.Name]
			if err != nil || now.Machine == was.Machine {
				continue // the node does not run, or is stopped
			}
			last[n.Name] = now
			if now.Began != was.Began {
				continue // the node was restarted, and a rate needs two readings of the same process
			}
			s.clocks = append(s.clocks, ClockSample{Time: s.rec.Now(), Node: n.Name, Offset: now.Offset(), Rate: now.Rate(was)})
		}
	}
}

// LoadClocks reads the clock samples of a stored run. It returns none if the clocks could not
// be set.
func LoadClocks(dir string) ([]ClockSample, error) {
	all, err := history.ReadFile[ClockSample](filepath.Join(dir, clockFile))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	return all, err
}
