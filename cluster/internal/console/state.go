package console

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/question"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
)

const (
	// After each read of the node's state, the console rests three times as long as the read took,
	// and restPerClaim for the scans of its pages, but within these limits. Otherwise many open pages
	// could keep the node busy.
	minRest, maxRest = 50 * time.Millisecond, time.Second
	restPerClaim     = 2 * time.Microsecond
)

// state is what the node knew at one moment. Pages share it, and never change it.
type state struct {
	status   api.Status
	members  []api.Member
	orders   []api.OrderInfo
	table    schema.Table // its claims are in no order
	outline  *fsm.Outline
	hasTable bool
	notes    []string

	delegator Delegator // nil unless the leader renders the table

	trouble    api.Jobs // of all users
	troubleErr error
}

// states reads the node's state for all pages, one read at a time.
type states struct {
	node      Node
	withTable bool
	turn      chan struct{} // a mutex whose wait can be cancelled; guards the fields below

	last  *state
	began time.Time // start of the last successful read
	next  time.Time // the earliest start of the next read
}

// get returns a state that was read after the call began. An older state could lack the change
// that made the browser ask.
func (s *states) get(ctx context.Context) (*state, error) {
	asked := time.Now()
	select {
	case s.turn <- struct{}{}:
		defer func() { <-s.turn }()
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
	if s.began.After(asked) {
		return s.last, nil
	}
	if ctxtime.Sleep(ctx, time.Until(s.next)) != nil {
		return nil, context.Cause(ctx)
	}
	began := time.Now()
	st, err := s.read(context.WithoutCancel(ctx)) // other pages use the result too
	rest := 3 * time.Since(began)
	if err == nil {
		s.last, s.began = st, began
		rest += restPerClaim * time.Duration(len(st.table.Holds)+len(st.table.Waits))
	}
	s.next = time.Now().Add(min(max(rest, minRest), maxRest))
	return st, err
}

func (s *states) read(ctx context.Context) (*state, error) {
	status, err := ask(ctx, s.node.Report, false)
	if err != nil {
		return nil, err
	}
	st := &state{status: status}
	members := func(ctx context.Context, _ bool) ([]api.Member, error) { return s.node.Members(ctx) }
	if st.members, err = ask(ctx, members, false); err != nil {
		st.note("The list of nodes is incomplete: %v.", err)
	}
	if status.Counts == nil {
		s.delegateTable(st)
	} else if s.withTable {
		st.readTable(ctx, s.snapshot)
	}
	s.readTrouble(ctx, st)
	switch c := status.Counts; {
	case c != nil && c.Orders == 0:
	case status.LeaderID == "" && c != nil:
		st.note("Open orders: %d. Listing them needs a leader.", c.Orders)
	case status.LeaderID != "":
		if st.orders, err = ask(ctx, s.node.Orders, false); err != nil {
			st.note("Cannot list the orders: %v.", err)
		}
	}
	return st, nil
}

func (s *states) snapshot(ctx context.Context, stale bool) (question.Answer, error) {
	return s.node.Inquire(ctx, question.Question{Topic: question.Unsorted, Stale: stale})
}

// stateFor returns a state with as much of the table as a page needs. Only the pages that sum up or search all locks get all of it.
func (c *Console) stateFor(ctx context.Context, p *page) (*state, error) {
	if kinds[p.Kind].showsTable && p.Kind != "lock" {
		return c.states.get(ctx)
	}
	shared, err := c.frames.get(ctx)
	if err != nil || p.Kind != "lock" || shared.status.Counts == nil {
		return shared, err
	}
	st := *shared
	st.notes = slices.Clone(st.notes)
	st.readTable(ctx, func(ctx context.Context, stale bool) (question.Answer, error) {
		return c.tableOfLock(ctx, p.Query, stale)
	})
	return &st, nil
}

// tableOfLock returns a table with only the holds and waiters of one lock.
func (c *Console) tableOfLock(ctx context.Context, name string, stale bool) (question.Answer, error) {
	var finish func() question.Answer
	err := c.node.ViewTable(ctx, stale, func(m *fsm.View, now schema.Millis) {
		outline, holds, waits := m.Outline(), m.Holders(name), slices.Collect(m.Queue(name))
		finish = func() question.Answer {
			return question.Answer{Table: outline.Table(now, holds, waits), Outline: outline}
		}
	})
	if err != nil {
		return question.Answer{}, err
	}
	return finish(), nil
}

// readTable prefers a linearizable read, because it returns the leader's current time, which
// the pages need for durations. The fallback is the server's own copy, whose time advances only
// when a log entry is applied.
func (st *state) readTable(ctx context.Context, read func(ctx context.Context, stale bool) (question.Answer, error)) {
	if st.status.LeaderID != "" {
		if a, err := ask(ctx, read, false); err == nil {
			st.table, st.outline, st.hasTable = a.Table, a.Outline, true
			return
		}
	}
	a, err := ask(ctx, read, true)
	if err != nil {
		st.note("Cannot read the lock table: %v.", err)
		return
	}
	st.table, st.outline, st.hasTable = a.Table, a.Outline, true
	st.note("No leader answers. The locks are from this server's own copy, which may be old. Durations are measured up to the last change of that copy.")
}

// delegateTable leaves the table to the leader, because an agent has none.
func (s *states) delegateTable(st *state) {
	st.note("This node is an agent. The console of a server also has charts and live updates.")
	if st.status.LeaderID == "" {
		st.note("An agent needs a leader to list locks. A server shows its own copy of them.")
		return
	}
	st.delegator = s.node
}

func (st *state) note(format string, args ...any) {
	st.notes = append(st.notes, fmt.Sprintf(format, args...))
}

// ask calls a method of the node, with clusterWait as its timeout. arg is the method's flag: digest
// for Report, stale for a read of the table, and all for Orders.
func ask[T any](ctx context.Context, method func(context.Context, bool) (T, error), arg bool) (T, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, clusterWait, fmt.Errorf("no answer within %v", clusterWait))
	defer cancel()
	return method(ctx, arg)
}
