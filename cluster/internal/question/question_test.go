package question

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/access"
	"github.com/lockerd/lockerd/cluster/internal/history"
	"github.com/lockerd/lockerd/cluster/internal/hosts"
	"github.com/lockerd/lockerd/cluster/internal/liveness"
	"github.com/lockerd/lockerd/cluster/internal/orders"
	"github.com/lockerd/lockerd/cluster/internal/view"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/transport"
)

const now = 5000

type table struct {
	*fsm.Machine
	tb  testing.TB
	seq uint64
}

func (m *table) do(node schema.Incarnation, c schema.Command) schema.Result {
	m.seq++
	res := m.Apply(schema.Entry{Now: 1000, Proposals: []schema.Proposal{{Ask: schema.Ask{Node: node, Seq: m.seq}, Command: c}}}).Results[0]
	if res.Code == schema.Refused {
		m.tb.Fatalf("%+v is refused: %s", c, res.Reason)
	}
	return res
}

func process(host, pid int) schema.Process {
	return schema.Process{Host: fmt.Sprintf("h%d.example", host), PID: int32(pid), Boot: fmt.Sprintf("b%d/1", host)}
}

var pauses = []schema.Pause{
	{Scope: schema.ScopePrefix, Name: "b/", By: "r\xf6\xf6t"},
	{Scope: schema.ScopeLock, Name: "a/caf\xe9-1", Reason: "\xff"},
	{Scope: schema.ScopeHost, Name: "h1"},
}

// newTable has claims of all modes, a reservation, a suspended hold, a silent host, a disconnected node, and pauses of all scopes.
func newTable(tb testing.TB, seed uint64) *table {
	m, r := &table{Machine: fsm.New(), tb: tb}, rand.New(rand.NewPCG(seed, 1))
	for i := range byte(2) {
		m.Apply(schema.Entry{Proposals: []schema.Proposal{{Command: schema.NodeJoin{Name: fmt.Sprint("n", i), Nonce: [16]byte{1, i}}}}})
	}
	m.do(1, schema.UseFormat{Format: schema.LatestFormat})
	m.do(1, schema.SetSlots{Lock: "a/pool-0", Count: 3, PerUser: 2})
	m.do(1, schema.SetSlots{Lock: "b/idle", Count: 2})
	ticket := schema.Ticket{Seal: schema.Seal{1}}
	ticket.Fence = m.do(1, schema.Acquire{Owner: "h1_1_ann", Locks: []string{"a/reserved"}, Process: process(1, 1), Limit: 99_000, Extras: schema.Extras{Terms: &schema.Terms{Ticket: ticket}}}).Fence
	m.do(1, schema.Reserve{Ticket: ticket})
	saved := m.do(1, schema.Acquire{Owner: "h1_2_ann", Locks: []string{"a/saved\xff"}, Process: process(1, 2), Autounlock: true}).Fence
	m.do(1, schema.Suspend{Fence: saved, By: "r\xf6\xf6t", Context: "/f\xff", ContextID: "1"})
	for i := range 150 {
		a := schema.Acquire{Owner: fmt.Sprintf("h_%d_%s", i, []string{"ann", "b\xf6b"}[r.IntN(2)]), Block: true, Process: process(i%5, i+3), Lease: 60_000}
		a.Mode, a.Choice, a.Priority = []schema.Mode{schema.Exclusive, schema.Shared, schema.Slots}[r.IntN(3)], []schema.Choice{schema.Any, schema.All}[r.IntN(2)], r.Int32N(3)
		kind := "caf\xe9"
		if a.Mode == schema.Slots {
			a.Slots, kind = 3, "pool"
		}
		for _, n := range r.Perm(12)[:1+r.IntN(2)] {
			a.Locks = append(a.Locks, fmt.Sprintf("%s/%s-%d", []string{"a", "b", "b/open"}[n%3], kind, n/3))
		}
		m.do(schema.Incarnation(1+i%2), a)
	}
	for _, p := range pauses {
		m.do(1, p)
	}
	m.do(1, schema.PauseSlots{PoolSlots: schema.PoolSlots{Lock: "a/pool-0", Slots: []uint32{0, 2}}})
	m.do(1, schema.NoteHosts{Set: []schema.Host{{Origin: process(2, 1).Origin(), State: schema.HostSilent}}})
	m.do(1, schema.NodesAway{Nodes: []schema.Incarnation{2}})
	return m
}

func questions() []Question {
	place := liveness.Place{Hosts: []string{"h1.example"}, Boot: "b1/1"}
	list := []Question{
		{Topic: Pauses},
		{Topic: Stops},
		{Topic: Hosts},
		{Topic: Drained, Pause: schema.Paused{Pause: pauses[2]}},
		{Topic: Effect, Pause: schema.Paused{Pause: schema.Pause{Scope: schema.ScopeSlot, Name: "a/pool-0"}}, Slots: []uint32{0, 1}},
		{Topic: TaskHolds, Task: orders.HoldQuery{Place: place, Owner: "h1_2_ann"}},
	}
	for _, p := range pauses {
		list = append(list, Question{Topic: Effect, Pause: schema.Paused{Pause: p, Since: 1000}})
	}
	for _, lock := range []string{"", "a/caf\xe9-1", transport.ToUTF8("b/caf\xe9-2"), "a/pool-0", "b/pool-1", "b/idle", "a/saved\xff", "none"} {
		list = append(list, Question{Topic: Pools, Lock: lock}, Question{Topic: PoolUsers, Lock: lock},
			Question{Topic: TaskHolds, Task: orders.HoldQuery{Place: place, Lock: lock}})
		for _, host := range []string{"", "H1"} {
			for _, user := range []string{"", "b\xf6b"} {
				list = append(list, Question{Topic: Locks, Lock: lock, Host: host, User: user},
					Question{Topic: Waiters, Names: []string{lock, "a/caf\xe9-1"}, Host: host, User: user})
			}
		}
	}
	for _, prefix := range []string{"a/", "b/open/", "a/caf\xe9", transport.ToUTF8("a/caf\xe9")} {
		list = append(list, Question{Topic: Queues, Prefix: prefix})
		for _, host := range []string{"", "h2.example"} {
			list = append(list, Question{Topic: Locks, Prefix: prefix, Host: host}, Question{Topic: Waiters, Prefix: prefix, Host: host})
		}
	}
	return list
}

// fromWholeTable answers a question in the simplest way.
func fromWholeTable(t schema.Table, q Question) (a Answer) {
	t = q.Visibility.Visible(t)
	isOther := func(host, owner string) bool {
		return q.Host != "" && !schema.MeansHost(q.Host, host) || q.User != "" && !strings.HasSuffix(transport.FromUTF8(owner), q.User)
	}
	v := view.Of(t)
	switch q.Topic {
	case Locks:
		a.Locks = view.Select(t, q.Lock, q.Prefix)
		a.Locks.Holds = append([]api.Hold(nil), slices.DeleteFunc(a.Locks.Holds, func(h api.Hold) bool { return isOther(h.Host, h.Owner) || q.Host != "" && h.Suspended != nil })...)
		a.Locks.Waiters = append([]api.Waiter(nil), slices.DeleteFunc(a.Locks.Waiters, func(w api.Waiter) bool { return isOther(w.Host, w.Owner) })...)
	case Waiters:
		named := func(lock string) bool {
			return slices.Contains(q.Names, lock) || q.Prefix != "" && strings.HasPrefix(lock, q.Prefix)
		}
		for i, w := range t.Waits {
			if d := v.Waiter(i); slices.ContainsFunc(w.Request.Locks, named) && !isOther(d.Host, d.Owner) {
				a.Locks.Waiters, a.Claims = append(a.Locks.Waiters, d), append(a.Claims, access.DescribeWait(&w.Request, nil))
			}
		}
	case Drained:
		for i, h := range t.Holds {
			if t.Sites.Covering(schema.Pauses{q.Pause}, nil, h.Process.Origin()) != nil {
				a.Locks.Holds = append(a.Locks.Holds, v.Hold(i))
			}
		}
	case Pauses:
		a.Pauses = view.Pauses(t)
	case Stops:
		a.Stops = t.Pauses
	case Effect:
		t.Pauses = schema.Pauses{q.Pause}
		a.Pauses = view.Pauses(t)
		if q.Slots != nil {
			a.Pauses.Pauses[0] = view.SlotStop(t, q.Pause, q.Slots)
		}
	case Pools:
		a.Pools = slices.DeleteFunc(view.Pools(t), func(p api.Pool) bool { return q.Lock != "" && transport.FromUTF8(p.Lock) != q.Lock })
	case PoolUsers:
		a.PoolUsers = view.PoolUsers(t, q.Lock)
	case Queues:
		a.Queues = history.PresentIn(t)
		maps.DeleteFunc(a.Queues, func(name string, _ history.Present) bool { return !strings.HasPrefix(name, q.Prefix) })
	case Hosts:
		a.Hosts = hosts.List(t, t.Origins())
	case TaskHolds:
		for _, h := range t.Holds {
			if q.Task.Selects(h) {
				a.TaskHolds = append(a.TaskHolds, q.Task.Describe(h))
			}
		}
	}
	return a
}

// remotely answers a question as a server does for an agent.
func remotely(t *testing.T, m *table, q Question) Answer {
	q, err := Decode(q.Encode())
	if err != nil {
		t.Fatal(err)
	}
	a, err := DecodeAnswer(Read(&m.Machine.View, now, q).Answer().Encode())
	if err != nil {
		t.Fatal(err)
	}
	return a
}

// asJSON spells the replacement character in one way. The API has it for the invalid bytes of a path.
func asJSON(a Answer) string { return strings.ReplaceAll(string(a.Encode()), `\ufffd`, "\ufffd") }

var visibilitys = []access.Visibility{nil, {{Prefix: "b/open/"}, {Prefix: "a/caf\xe9-2", Hides: true}, {Prefix: "b/", Hides: true}}}

func TestAnswersEqualThoseOfTheWholeTable(t *testing.T) {
	answered := make(map[Topic]bool)
	for seed := range uint64(4) {
		m := newTable(t, seed)
		whole := m.Snapshot().Table(now)
		answered[Unsorted] = checkUnsorted(t, m, whole)
		for _, q := range questions() {
			for _, q.Visibility = range visibilitys {
				want := fromWholeTable(whole, q)
				answered[q.Topic] = answered[q.Topic] || len(want.Encode()) > 40
				for way, got := range map[string]Answer{"own": Read(&m.Machine.View, now, q).Answer(), "remote": remotely(t, m, q)} {
					for name, p := range got.Queues { // the longest wait depends on the wall clock
						p.LongestWait = want.Queues[name].LongestWait
						got.Queues[name] = p
					}
					if asJSON(got) != asJSON(want) || !reflect.DeepEqual(got.TaskHolds, want.TaskHolds) || !slices.Equal(got.Stops, want.Stops) {
						t.Fatalf("seed %d, %s: the %s answer is\n%s\nwant\n%s", seed, q.Encode(), way, got.Encode(), want.Encode())
					}
				}
			}
		}
	}
	for topic := range topics {
		if !answered[topic] {
			t.Errorf("no question of the topic %s has found anything", topic)
		}
	}
}

// checkUnsorted checks the topic whose answer never leaves the server.
func checkUnsorted(t *testing.T, m *table, whole schema.Table) (found bool) {
	for _, visibility := range visibilitys {
		q := Question{Topic: Unsorted, Visibility: visibility}
		a := Read(&m.Machine.View, now, q).Answer()
		got, want := a.Outline.Table(now, a.Table.Holds, a.Table.Waits), visibility.Visible(whole)
		if !slices.Equal(got.Holds, want.Holds) || !slices.Equal(got.Waits, want.Waits) {
			t.Errorf("%s has other claims than the whole table", q.Encode())
		}
		_, err := Decode(q.Encode())
		if err == nil {
			t.Errorf("another node may ask %s", q.Encode())
		}
		found = found || len(got.Holds) > 0
	}
	return found
}

func (m *table) addStrangers(n int) {
	for i := range n {
		m.do(1, schema.Acquire{Owner: "x_1_eve", Locks: []string{fmt.Sprint("c/", i)}, Process: process(9, 1)})
	}
}

// A pause of a prefix needs a scan for its count, but only if the answer shows that pause.
func TestQuestionsOfALockOrAHostReadNoOtherClaims(t *testing.T) {
	m := newTable(t, 1)
	m.addStrangers(2 * few)
	check := func(list ...Question) {
		t.Helper()
		for _, q := range list {
			if Read(&m.Machine.View, now, q).IsBulk() {
				t.Errorf("%s goes through the claims of others", q.Encode())
			}
		}
	}
	check(Question{Topic: Locks, Lock: "a/caf\xe9-1"}, Question{Topic: Locks, Lock: "a/pool-0", Visibility: visibilitys[1]}, Question{Topic: Hosts},
		Question{Topic: Stops}, Question{Topic: Pools, Lock: "a/pool-0"}, Question{Topic: PoolUsers, Lock: "a/pool-0"},
		Question{Topic: Waiters, Names: []string{"a/pool-0"}}, Question{Topic: Drained, Pause: schema.Paused{Pause: pauses[2]}})
	m.do(1, schema.Unpause{Scope: schema.ScopePrefix, Name: "b/"})
	check(Question{Topic: Pauses}, Question{Topic: Locks, Host: "h1"}, Question{Topic: Locks, Host: "h1", Visibility: visibilitys[1]})
}

func TestOnlyAListOfMuchOfTheTableIsLeftToTheAgent(t *testing.T) {
	m := newTable(t, 1)
	m.addStrangers(2 * few)
	most := Question{Topic: Locks, Prefix: "c/"}
	if got := remotely(t, m, most); !got.AskForTable {
		t.Errorf("an agent gets %d holds, want it to fetch the shorter snapshot", len(got.Locks.Holds))
	}
	if got := Read(&m.Machine.View, now, most).Answer(); len(got.Locks.Holds) != 2*few {
		t.Errorf("the server's own caller gets %d holds, want %d", len(got.Locks.Holds), 2*few)
	}
	if got := remotely(t, m, Question{Topic: Locks, Prefix: "c/2"}); len(got.Locks.Holds) != 111 {
		t.Errorf("an agent gets %d holds, want 111", len(got.Locks.Holds))
	}
}

// The work for an answer grows with each list of the question.
func TestListsOfAQuestionAreBounded(t *testing.T) {
	for extra := range 2 {
		for list, q := range map[string]Question{
			"rules": {Topic: Locks, Visibility: make(access.Visibility, access.MaxRules+extra)},
			"names": {Topic: Waiters, Names: make([]string, schema.MaxLocks+extra)},
			"slots": {Topic: Effect, Slots: make([]uint32, schema.MaxTake+extra)},
		} {
			_, err := Decode(q.Encode())
			if refused := err != nil; refused != (extra > 0) {
				t.Errorf("%d more %s than the limit: got %v", extra, list, err)
			}
		}
	}
}

func FuzzDecode(f *testing.F) {
	m := newTable(f, 1)
	for _, q := range questions()[:12] {
		f.Add(q.Encode())
		f.Add(Read(&m.Machine.View, now, q).Answer().Encode())
	}
	f.Add([]byte(`{"Topic":"effect","Pause":{"Scope":200}}`))
	f.Add([]byte(`{"Topic":"effect","Pause":{"Scope":3,"Name":"a/pool-0"},"Slots":[9,1,1]}`))
	f.Fuzz(func(_ *testing.T, b []byte) {
		_, _ = DecodeAnswer(b)
		if q, err := Decode(b); err == nil {
			Read(&m.Machine.View, now, q).Answer().Encode()
		}
	})
}
