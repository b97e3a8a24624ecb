// Package consoletest has a fake node behind a real HTTP port, for the tests of the console.
package consoletest

import (
	"context"
	"errors"
	"net/http/httptest"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/access"
	"github.com/lockerd/lockerd/cluster/internal/adminhttp"
	"github.com/lockerd/lockerd/cluster/internal/feed"
	"github.com/lockerd/lockerd/cluster/internal/history"
	"github.com/lockerd/lockerd/cluster/internal/ledger"
	"github.com/lockerd/lockerd/cluster/internal/pace"
	"github.com/lockerd/lockerd/cluster/internal/question"
	"github.com/lockerd/lockerd/cluster/internal/view"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/conn/keys"
	"github.com/lockerd/lockerd/internal/conn/keys/keystest"
	"github.com/lockerd/lockerd/internal/rules/share"
)

var errNoLeader = errors.New("no leader")

// Facts are what a fake node says about itself.
type Facts struct {
	Status   api.Status
	Members  []api.Member
	Orders   []api.OrderInfo
	Commands map[int32]string // by pid
	Failure  error            // of Report
	Asked    []schema.Process // all processes for which Commands was called
}

// Node is a fake node: it has a lock table and events, but no Raft. Only Advance moves its time.
type Node struct {
	adminhttp.Node // nil: the console does not call the other methods

	Events  *feed.Feed
	Access  *access.Control
	Stopped chan struct{}

	t   testing.TB
	key keys.Key

	mu    sync.Mutex
	facts Facts
	m     *fsm.Machine
	now   schema.Millis
	ask   schema.Ask
	past  *history.Store
	born  time.Time // the wall clock at the table's time 0
}

// New returns a healthy leader with a key and with lock rules.
func New(t testing.TB, rules ...access.Rule) *Node { return NewWith(t, access.Config{Rules: rules}) }

// NewWith is like [New], with any settings for access.
func NewWith(t testing.TB, config access.Config) *Node {
	n := &Node{Events: feed.New(), Stopped: make(chan struct{}), t: t, key: keys.New(), m: fsm.New()}
	n.born = time.Now()
	n.past = history.New(history.Config{Dir: t.TempDir(), Age: 1000 * time.Hour, Bytes: 1 << 30, Room: func() int64 { return 0 }, Log: hclog.NewNullLogger()})
	n.past.Start() // without room, it keeps its records in memory
	t.Cleanup(n.past.Close)
	n.facts.Status = api.Status{
		Name: "lock1", ID: "1", Role: "leader", Version: "1.0.0", Started: time.Now(), Ready: true, Term: 2,
		Leader: "lock1", LeaderID: "1", LeaderAddr: "192.0.2.1:1753",
		Servers: []api.ServerStatus{{Name: "lock1", ID: "1", Voter: true, Leader: true, Reachable: true}},
	}
	n.ask.Node = n.m.Apply(schema.Entry{Proposals: []schema.Proposal{{Command: schema.NodeJoin{Name: "lock1", Nonce: [16]byte{1}}}}}).Results[0].Node
	n.Apply(schema.UseFormat{Format: schema.LatestFormat})
	cluster := access.Cluster{Submit: n.Submit, Token: func(context.Context, access.TokenQuery) (bool, error) { return false, n.leader() }}
	config.KeyFile = keystest.File(t, keys.Server, n.key)
	var err error
	if n.Access, err = access.New(t.Context(), config, keys.Identity{}, cluster, hclog.NewNullLogger()); err != nil {
		t.Fatal(err)
	}
	return n
}

// Server returns the node's HTTP port. The caller starts it.
func (n *Node) Server() *httptest.Server {
	s := httptest.NewUnstartedServer(nil)
	s.Config = adminhttp.New(n, n.Access, hclog.NewNullLogger())
	n.t.Cleanup(func() { s.Config.Close(); s.Close() })
	return s
}

// Token returns a token of the user ann.
func (n *Node) Token(role string) string {
	token, err := n.key.Sign(role, "ann", time.Now().Add(24*time.Hour))
	if err != nil {
		n.t.Fatal(err)
	}
	return token.Text()
}

// With lets a test read and change the facts.
func (n *Node) With(f func(*Facts)) {
	n.mu.Lock()
	defer n.mu.Unlock()
	f(&n.facts)
}

// Apply applies a command, and publishes its events.
func (n *Node) Apply(c schema.Command) schema.Result {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.ask.Seq++
	e := schema.Entry{Now: n.now, Proposals: []schema.Proposal{{Ask: n.ask, Floor: n.ask.Seq, Command: c}}}
	e.Unix = schema.Millis(n.born.UnixMilli()) + n.now
	out := n.m.Apply(e)
	n.past.Apply(n.m, n.ask.Seq, time.Time{}, e, out)
	n.Events.Publish(out.Events)
	if out.Results[0].Code == schema.Refused {
		n.t.Errorf("the table refuses %+v: %s", c, out.Results[0].Reason)
	}
	return out.Results[0]
}

// Why describes a lock, without the holders' commands.
func (n *Node) Why(_ context.Context, lock, asker string) (api.Why, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	return view.LockOf(&n.m.View, n.now, lock, asker).Why(time.Now(), view.NoCommands), nil
}

// Take takes all of the locks, or queues a request for them.
func (n *Node) Take(owner, host string, pid int32, locks ...string) {
	n.Apply(schema.Acquire{Owner: owner, Locks: locks, Choice: schema.All, Block: true, Process: schema.Process{Host: host, PID: pid}})
}

// Reserve reserves slots of a pool, or with 0 a whole lock. It returns the pass for guests.
func (n *Node) Reserve(owner, lock string, slots uint32, reason string, d time.Duration) (ticket schema.Ticket) {
	ticket.Seal[0] = 1
	terms := &schema.Terms{Take: slots, Reason: reason, Ticket: ticket}
	ticket.Fence = n.Apply(schema.Acquire{Owner: owner, Locks: []string{lock}, Limit: schema.Millis(d.Milliseconds()), Extras: schema.Extras{Terms: terms}}).Fence
	return ticket
}

// Advance moves the table's time.
func (n *Node) Advance(d time.Duration) {
	n.With(func(*Facts) { n.now += schema.Millis(d.Milliseconds()) })
	n.Apply(schema.Tick{})
}

// Backdate sets the wall clock of later entries back, so that Advance can fill the past.
func (n *Node) Backdate(d time.Duration) { n.With(func(*Facts) { n.born = n.born.Add(-d) }) }

// SkipEntries makes a gap in the history.
func (n *Node) SkipEntries() {
	n.With(func(*Facts) { n.ask.Seq++; n.past.Skip(n.m, n.ask.Seq) })
}

func (n *Node) History(ctx context.Context, q history.Query) (history.Page, error) {
	return history.Reader{Store: n.past, Table: func(f func(*fsm.View)) { n.With(func(*Facts) { f(&n.m.View) }) }}.Page(ctx, q)
}

func (n *Node) Jobs(ctx context.Context, q history.JobQuery) (api.Jobs, error) {
	return history.Reader{Store: n.past, Table: func(f func(*fsm.View)) { n.With(func(*Facts) { f(&n.m.View) }) }}.Jobs(ctx, q)
}

func (n *Node) Runs() *history.Runs {
	r := new(history.Runs)
	r.Waits, r.Holds = n.past.Durations()
	n.With(func(*Facts) { r.Schedules = n.m.Schedules() })
	r.Trouble, _ = n.Jobs(context.Background(), history.JobQuery{Prefix: true, Failed: true, Trouble: true})
	r.Pools = history.StoredPools(func(f func(*fsm.View)) { n.With(func(*Facts) { f(&n.m.View) }) })
	return r
}

func (n *Node) leader() (err error) {
	n.With(func(f *Facts) {
		if f.Status.LeaderID == "" {
			err = errNoLeader
		}
	})
	return err
}

func (n *Node) Name() string                                       { return "lock1" }
func (n *Node) Done() <-chan struct{}                              { return n.Stopped }
func (n *Node) Subscribe(buffer int) (<-chan schema.Event, func()) { return n.Events.Subscribe(buffer) }

func (n *Node) Submit(_ context.Context, c schema.Command) (schema.Result, error) {
	return n.Apply(c), nil
}

func (n *Node) Report(context.Context, bool) (s api.Status, err error) {
	n.With(func(f *Facts) {
		s, err = f.Status, f.Failure
		if s.Role != "agent" {
			c := n.m.Counts()
			s.Counts = &api.TableCounts{Locks: c.Locks, Holds: c.Holds, Waits: c.Waits, Fence: uint64(c.Fence), Ticket: uint64(c.QueueNumber), Orders: len(f.Orders)}
		}
	})
	return s, err
}

func (n *Node) Members(context.Context) (list []api.Member, err error) {
	n.With(func(f *Facts) { list = f.Members })
	return list, nil
}

func (n *Node) Orders(context.Context, bool) (list []api.OrderInfo, err error) {
	n.With(func(f *Facts) { list = f.Orders })
	return list, n.leader()
}

func (n *Node) Thaw(_ context.Context, req api.ThawRequest, _ string) ([]api.OrderInfo, error) {
	n.With(func(f *Facts) { f.Orders = slices.DeleteFunc(slices.Clone(f.Orders), req.Matches) })
	return nil, nil
}

func (n *Node) Table(_ context.Context, stale bool) (schema.Table, error) {
	if err := n.leader(); err != nil && !stale {
		return schema.Table{}, err
	}
	n.mu.Lock()
	s := n.m.Snapshot()
	n.mu.Unlock()
	return s.Table(s.Now()), nil
}

func (n *Node) Inquire(_ context.Context, q question.Question) (question.Answer, error) {
	if err := n.leader(); err != nil && !q.Stale {
		return question.Answer{}, err
	}
	n.mu.Lock()
	r := question.Read(&n.m.View, 0, q)
	n.mu.Unlock()
	return r.Answer().WithDelays(q, func(f func(*fsm.View)) { n.With(func(*Facts) { f(&n.m.View) }) }), nil
}

func (n *Node) ViewTable(_ context.Context, stale bool, f func(*fsm.View, schema.Millis)) error {
	if err := n.leader(); err != nil && !stale {
		return err
	}
	n.With(func(*Facts) { f(&n.m.View, n.m.Now()) })
	return nil
}

func (n *Node) LocksOn(_ context.Context, host string) (api.Locks, error) {
	err := n.leader()
	n.mu.Lock()
	defer n.mu.Unlock()
	return view.OfHost(&n.m.View, 0, host), err
}

func (n *Node) Commands(_ context.Context, list []schema.Process) (lines []string) {
	n.With(func(f *Facts) {
		f.Asked = append(f.Asked, list...)
		for _, p := range list {
			lines = append(lines, f.Commands[p.PID])
		}
	})
	return lines
}

func (n *Node) ConfirmedReport(ctx context.Context) (api.Status, error) { return n.Report(ctx, false) }

func (n *Node) Note(schema.Note)     {}
func (n *Node) IsLimitedAgent() bool { return false }
func (n *Node) Listings() *pace.Gate { return nil }

func (n *Node) KeyUsers(context.Context) api.TokenFiles { return api.TokenFiles{} }

func (n *Node) EventStreams() *ledger.Ledger {
	return ledger.New(share.Streams, share.Bound(share.Streams, schema.MaxMemory))
}
