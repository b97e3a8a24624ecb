package run

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"time"

	"github.com/lockerd/lockerd/internal/rules/ctxtime"
	"github.com/lockerd/lockerd/jepsen/internal/check"
	"github.com/lockerd/lockerd/jepsen/internal/db"
	"github.com/lockerd/lockerd/jepsen/internal/history"
)

// leaderNote is the value of Op.F in notes that say which node leads.
const leaderNote = "leader"

// watchLeader polls the nodes, and records each change of the leader or the term that it sees.
func (s *session) watchLeader(ctx context.Context) {
	var was string
	for ctx.Err() == nil {
		is := ""
		if n, term := s.cluster.Leader(ctx); n != nil {
			is = fmt.Sprintf("%s %d", n.Name, term)
		}
		if is != was && ctx.Err() == nil {
			s.rec.Add(history.Op{Process: history.Nemesis, Type: history.Info, F: leaderNote, Value: is})
			was = is
		}
		_ = ctxtime.Sleep(ctx, lookEvery)
	}
}

func (s *session) noteSwitchOff(host string) {
	s.rec.Add(history.Op{Process: history.Nemesis, Type: history.Info, F: history.SwitchOff, Node: host})
}

// janitorProcess is the process number of the janitor.
const janitorProcess = 1_000_000

// janitor regularly breaks the holds of abandoned users. A user is the owner name under which a client
// takes locks. If the client does not know the outcome of an operation, it abandons that name, and
// continues with a new one; see package workload.
func (s *session) janitor(ctx context.Context) {
	for ctxtime.Sleep(ctx, 3*lookEvery) == nil {
		if s.env.AnyAbandoned() {
			_, _ = s.clean(ctx) // an error now does no harm: the next round tries again
		}
	}
}

// clean breaks the holds of abandoned users. It returns all holds and waiters that it found.
func (s *session) clean(ctx context.Context) (kept []string, err error) {
	err = errors.New("no node runs")
	for _, n := range s.cluster.Nodes {
		if !n.Running() {
			continue
		}
		var t db.Table
		if t, err = n.Table(ctx); err == nil {
			kept, err = s.cleanTable(ctx, n, t)
			return kept, err
		}
	}
	return nil, err
}

func (s *session) cleanTable(ctx context.Context, n *db.Node, t db.Table) (kept []string, err error) {
	for _, h := range t.Holds {
		kept = append(kept, fmt.Sprintf("%s holds %v under fence %d", h.Owner, h.Locks, h.Fence))
		if !s.env.Abandoned(h.Owner) {
			continue
		}
		op := history.Op{
			Process: janitorProcess, Type: history.Invoke, F: history.Break,
			Locks: h.Locks, Owner: h.Owner, Fence: h.Fence, Value: "janitor", Node: n.Name,
		}
		s.rec.Add(op)
		op.Type = history.OK
		if e := n.BreakNow(ctx, h, "janitor"); errors.Is(e, db.ErrRefused) {
			op.Type, op.Error = history.Fail, e.Error()
		} else if e != nil {
			op.Type, op.Error = history.Info, e.Error()
			err = e
		}
		s.rec.Add(op)
	}
	for _, w := range t.Waiters {
		kept = append(kept, fmt.Sprintf("%s waits for %v", w.Owner, w.Locks))
	}
	return kept, err
}

// breaker breaks the holds of a lock. It asks one node and never retries, because the answer to a
// retry would not show what the first attempt broke.
func (s *session) breaker(ctx context.Context, node int, lock, by string) ([]string, error) {
	return s.cluster.Nodes[node].BreakAny(ctx, lock, by)
}

func (s *session) setPool(ctx context.Context, node int, lock string, count int, fair bool) error {
	return s.cluster.Nodes[node].SetPool(ctx, lock, count, fair)
}

func (s *session) newTokenFile(ctx context.Context, node int, name string) (string, *tls.Config, error) {
	return s.cluster.NewTokenFile(ctx, s.cluster.Nodes[node], name)
}

func (s *session) revokeToken(ctx context.Context, node int, id string) error {
	return s.cluster.Nodes[node].RevokeToken(ctx, id)
}

func (s *session) setSlots(ctx context.Context, node int, lock string, count int) error {
	return s.cluster.Nodes[node].SetSlots(ctx, lock, count)
}

func (s *session) stopSlot(ctx context.Context, node int, lock string, slot int, stop bool) (refused bool, err error) {
	err = s.cluster.Nodes[node].StopSlot(ctx, lock, slot, stop)
	return errors.Is(err, db.ErrRefused), err
}

// Summary has the figures of one or more runs.
type Summary struct {
	Runs     int            `json:"runs"`
	Passed   int            `json:"passed"`
	Time     time.Duration  `json:"time"` // length of the phase with faults
	Ops      int            `json:"ops"`  // number of operations of the clients and the janitor
	Outcomes map[string]int `json:"outcomes"`
	Faults   map[string]int `json:"faults"`
	Leaders  int            `json:"leader_changes"`
	Installs int            `json:"snapshot_installs"`
	Events   int            `json:"events"`
}

// Summarize computes the figures of a run.
func Summarize(in check.Input) Summary {
	m := Summary{Runs: 1, Outcomes: map[string]int{}, Faults: map[string]int{}, Events: len(in.Events), Installs: in.End.Installs}
	for _, p := range history.Pairs(in.Ops) {
		m.Ops++
		m.Outcomes[string(p.Type())]++
	}
	led := ""
	for _, op := range in.Ops {
		switch {
		case op.Process != history.Nemesis:
		case op.F == leaderNote:
			if op.Value != "" && led != "" && op.Value != led {
				m.Leaders++
			}
			if op.Value != "" {
				led = op.Value
			}
		case op.Type == history.Invoke || op.F == history.Reuse:
			m.Faults[op.F]++
		}
	}
	return m
}

// Add adds the figures of other runs.
func (m *Summary) Add(o Summary) {
	if m.Outcomes == nil {
		m.Outcomes, m.Faults = map[string]int{}, map[string]int{}
	}
	m.Runs += o.Runs
	m.Passed += o.Passed
	m.Time += o.Time
	m.Ops += o.Ops
	m.Leaders += o.Leaders
	m.Installs += o.Installs
	m.Events += o.Events
	for k, n := range o.Outcomes {
		m.Outcomes[k] += n
	}
	for k, n := range o.Faults {
		m.Faults[k] += n
	}
}

// String returns the figures as text.
func (m Summary) String() string {
	faults := 0
	for _, n := range m.Faults {
		faults += n
	}
	return fmt.Sprintf("%d runs, %v under faults in total, %d passed; %d operations (%d ok, %d fail, %d info), %d faults, "+
		"%d leader changes, %d power losses, %d membership changes, %d snapshots sent",
		m.Runs, m.Time, m.Passed, m.Ops, m.Outcomes["ok"], m.Outcomes["fail"], m.Outcomes["info"], faults,
		m.Leaders, m.Faults["power"]+m.Faults["powerall"], m.Faults["member"]+m.Faults["replace"]+m.Faults["autoscale"], m.Installs)
}
