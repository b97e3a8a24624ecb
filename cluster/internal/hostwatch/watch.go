// Package hostwatch is the leader's loop over the hosts. It asks the questions of package evidence,
// proposes its commands, and runs the power switch. It decides nothing itself.
package hostwatch

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/evidence"
	"github.com/lockerd/lockerd/cluster/internal/hosts"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
	"github.com/lockerd/lockerd/transport"
)

// maxPending is how many commands of a batch are pending at a time.
const maxPending = 256

// Config is what a Watch needs from the leader.
type Config struct {
	Log  hclog.Logger
	View func(func(*fsm.View))
	Step func(evidence.Event) evidence.Output
	Do   func(context.Context, schema.Command) (schema.Result, error)
	// Confirm returns nil if a quorum still follows this leader.
	Confirm func(context.Context) error
	// Nodes returns the connected nodes, and those that have just left.
	Nodes  func() []hosts.Node
	Polled func(schema.Origin) evidence.Poll
	// Holders returns how long ago each connected holder last spoke to its node. The error says that a
	// node has not answered.
	Holders func(context.Context, []*schema.Hold) (map[schema.Fence]time.Duration, error)
	// Ties returns what the nodes know of the programs of some holds.
	Ties func(context.Context, []*schema.Hold) map[schema.Fence]evidence.TieReport
	// Signs asks all servers about some hosts. The error says that a connected server has not answered.
	Signs func(context.Context, []hosts.Sought) ([]hosts.Sign, error)
	// SwitchOff is hosts.PowerOff.Run.
	SwitchOff func(ctx context.Context, host string) error
}

// Watch follows the hosts for one term of the leader.
type Watch struct {
	Config
	turn chan struct{} // a mutex whose wait can be cancelled; keeps rounds, forgets and power checks apart
}

// New returns a Watch that does nothing yet: see [Watch.Run].
func New(c Config) *Watch { return &Watch{Config: c, turn: make(chan struct{}, 1)} }

// Run watches until ctx ends.
func (w *Watch) Run(ctx context.Context) {
	var switching sync.WaitGroup
	defer switching.Wait()
	if w.SwitchOff != nil {
		switching.Go(func() { w.switchOffHosts(ctx) })
	}
	for ok := true; ok; ok = ctxtime.Sleep(ctx, evidence.RoundEvery) == nil {
		err := w.locked(ctx, func() error { return w.round(ctx) })
		if err != nil {
			w.Log.Debug("cannot record the states of hosts; will retry", "error", err)
		}
	}
}

func (w *Watch) locked(ctx context.Context, f func() error) error {
	select {
	case w.turn <- struct{}{}:
		defer func() { <-w.turn }()
		return f()
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

func (w *Watch) round(ctx context.Context) error {
	q := w.Step(evidence.Roster(w.Nodes())).Inquiry
	_ = w.inquire(ctx, q) // the next round asks again
	polls := make(evidence.Listened, len(q.Origins))
	for _, o := range q.Origins {
		polls[o] = w.Polled(o)
	}
	out := w.Step(polls)
	for _, g := range out.FellSilent {
		w.Log.Warn("a host with holds is silent: see lockctl hosts", "host", transport.Excerpt(g.Record.Host), "holds", g.Total().Holds)
	}
	var ties evidence.Output
	for some := range slices.Chunk(out.Tied, schema.MaxNamed) {
		seen := w.Step(evidence.TiesSeen{Holds: some, Reports: w.Ties(ctx, some)})
		ties.Batch = append(ties.Batch, seen.Batch...)
	}
	return errors.Join(w.Propose(ctx, ties), w.Propose(ctx, w.Step(evidence.RoundEnds{})))
}

// inquire returns an error if a connected node has not answered.
func (w *Watch) inquire(ctx context.Context, q *evidence.Inquiry) error {
	ages, nodeErr := w.Holders(ctx, q.Holds)
	sought := w.Step(evidence.HoldersHeard{Inquiry: q, Ages: ages}).Sought
	if len(sought) == 0 {
		return nodeErr
	}
	signs, serverErr := w.Signs(ctx, sought)
	w.Step(evidence.ServersHeard{Inquiry: q, Signs: signs})
	return errors.Join(nodeErr, serverErr)
}

// Propose proposes the commands of a step, and stops at the first failure. It returns the step's own error too.
func (w *Watch) Propose(ctx context.Context, out evidence.Output) error {
	for _, c := range out.Commands {
		err := w.do(ctx, c)
		if err != nil {
			return err
		}
	}
	for some := range slices.Chunk(out.Batch, maxPending) { // together, so that they share log entries
		failures := make([]error, len(some))
		var pending sync.WaitGroup
		for i, c := range some {
			pending.Go(func() { failures[i] = w.do(ctx, c) })
		}
		pending.Wait()
		err := errors.Join(failures...)
		if err != nil {
			return err
		}
	}
	return out.Err
}

// do is Config.Do with an error for a refusal.
func (w *Watch) do(ctx context.Context, c schema.Command) error {
	err := schema.Validate(c)
	if err != nil {
		return err // no server could decode the entry
	}
	res, err := w.Do(ctx, c)
	if err == nil && res.Code == schema.Refused {
		err = errors.New(res.Reason)
	}
	return err
}

// Spared returns those of the fences that must outlast the reported death of their process: see [evidence.DeathReported].
func (w *Watch) Spared(ctx context.Context, fences []schema.Fence, byNode bool) []schema.Fence {
	var holds []*schema.Hold
	w.View(func(m *fsm.View) {
		for _, f := range fences {
			if h := m.Hold(f); h != nil && h.ID != (schema.RequestID{}) { // only a request with an id can have ties
				holds = append(holds, h)
			}
		}
	})
	if len(holds) == 0 {
		return nil
	}
	out := w.Step(evidence.DeathReported{ByNode: byNode, Holds: holds, Reports: w.Ties(ctx, holds)})
	err := w.Propose(ctx, out)
	if err != nil {
		w.Log.Debug("cannot record why a hold outlasts its process; the next report will", "error", err)
	}
	return out.Spared
}

func (w *Watch) lastFence() (f schema.Fence) {
	w.View(func(m *fsm.View) { f = m.Counts().Fence })
	return f
}

// Forget ends the claims of a host that is down, and returns them. For its errors, see [evidence.Forget].
// A returned hold with an Ending is still in the table: see schema.Forget.Wait.
func (w *Watch) Forget(ctx context.Context, req api.ForgetRequest, by string, asked time.Time) (ended evidence.Forgotten, err error) {
	err = w.locked(ctx, func() (err error) {
		ended, err = w.forget(ctx, evidence.Forget{Request: req, By: by, Asked: asked})
		return err
	})
	return ended, err
}

func (w *Watch) forget(ctx context.Context, e evidence.Forget) (ended evidence.Forgotten, err error) {
	err = w.Confirm(ctx)
	if err != nil {
		return ended, err
	}
	e.Fence = w.lastFence()
	var begin evidence.Event = evidence.Named{Host: transport.FromUTF8(e.Request.Host), Boot: e.Request.Boot}
	if e.Request.SilentFor > 0 {
		begin = evidence.LongSilent(time.Duration(e.Request.SilentFor) * time.Millisecond)
	}
	e.Inquiry, err = w.lookAgain(ctx, begin)
	if err != nil {
		return ended, err
	}
	out := w.Step(e)
	if out.Forgotten != nil {
		ended = *out.Forgotten
	}
	if out.Err != nil || e.Request.DryRun {
		return ended, out.Err
	}
	err = w.conclude(ctx, out)
	w.View(func(m *fsm.View) {
		ended.Now = m.Now()
		for i, old := range ended.Holds {
			h := *old
			h.Ending = nil
			if left := m.Hold(h.Fence); left != nil && left.Failover != 0 {
				h = *left
			}
			ended.Holds[i] = &h
		}
	})
	return ended, err
}

// lookAgain makes a round, and then the inquiry that the event begins. Any missing answer is an error.
func (w *Watch) lookAgain(ctx context.Context, begin evidence.Event) (*evidence.Inquiry, error) {
	err := w.round(ctx)
	if err != nil {
		return nil, err
	}
	q := w.Step(begin).Inquiry
	return q, w.inquire(ctx, q)
}

// conclude proposes the end of a boot. A round follows, so that the host is gone from the next status.
func (w *Watch) conclude(ctx context.Context, out evidence.Output) error {
	err := w.Propose(ctx, out)
	if err != nil {
		return err
	}
	return w.round(ctx)
}
