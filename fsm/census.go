package fsm

import (
	"github.com/lockerd/lockerd/fsm/internal/runs"
	"github.com/lockerd/lockerd/fsm/jobs"
)

// census counts the items that [Snapshot.EncodeChecked] does not compare one by one. If a snapshot lacked one,
// a job could run twice, or a failure could go unreported.
type census struct {
	histories, runs, results, failures uint64
	nodes, answers                     int
	hosts, mutes, orders               int
}

func (s *Snapshot) census() census {
	c := census{nodes: len(s.sessions), hosts: len(s.records), mutes: len(s.results.Mutes), orders: len(s.orders.Open)}
	for _, h := range s.histories {
		c.addHistory(h)
	}
	for _, j := range s.results.Results {
		c.addResult(j)
	}
	for _, o := range s.sessions {
		c.answers += len(o.answers)
	}
	return c
}

func (c *census) addHistory(h *runs.History) {
	c.histories++
	c.runs += uint64(h.CountRuns())
}

func (c *census) addResult(j *jobs.Result) {
	c.results++
	c.failures += j.Failures
}

// with completes the census of a reader's dropped items by the lists that the reader has kept in m.
func (c census) with(m *Machine) census {
	c.nodes, c.hosts, c.mutes, c.orders = len(m.sessions), len(m.records), len(m.results.Mutes()), len(m.orders.Open)
	return c
}
