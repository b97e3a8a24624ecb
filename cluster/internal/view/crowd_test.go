package view

import (
	"fmt"
	"reflect"
	"testing"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
)

// crowd is a table with long queues of every kind. The host "mine" and the node "mine" have a few claims
// in the middle of these queues.
type crowd struct {
	*fsm.Machine
	tb     testing.TB
	seq    uint64
	node   schema.Incarnation
	boards []string

	own, dir, board, licence, part schema.Fence  // holds: own has no waiters
	ticket                         schema.Ticket // of the reservation of "rack"
	waiter                         *schema.Wait  // nested, for "licence"
}

var mine = schema.Process{Host: "mine", PID: 1}

const failover = 60_000

func emptyCrowd(tb testing.TB, boards int) *crowd {
	c := &crowd{Machine: fsm.New(), tb: tb}
	c.do(schema.UseFormat{Format: schema.LatestFormat})
	c.node = c.do(schema.NodeJoin{Name: "mine", Nonce: [16]byte{1}}).Node
	for i := range boards {
		c.boards = append(c.boards, fmt.Sprint("board", i))
	}
	return c
}

func newCrowd(tb testing.TB, n, boards int) *crowd {
	c := emptyCrowd(tb, boards)
	c.do(schema.SetSlots{Lock: "licence", Count: 2})
	c.do(schema.SetSlots{Lock: "rack", Count: 1})
	c.own, c.dir = c.ask(want("own"), onMine).Fence, c.ask(want("dir"), onMine).Fence
	c.licence = c.ask(want("licence"), slot, onMine).Fence
	c.ask(want("licence"), slot)
	for range boards {
		c.board = c.ask(want(c.boards...), failsOver).Fence
	}
	c.ticket.Seal = schema.Seal{1}
	c.ticket.Fence = c.ask(want("rack"), c.guest).Fence
	c.part = c.ask(want("rack"), c.guest, slot).Fence
	for i := range n {
		if i == n/2 {
			c.ask(want(c.boards...), onMine)
			c.ask(want("rack"), c.guest, slot, onMine)
			c.ask(want("licence"), slot, inside(c.dir), onMine)
			_, c.waiter = c.Claim(schema.Ask{Node: c.node, Seq: c.seq})
		}
		c.ask(want("dir"))
		c.ask(want("rack"))
		c.ask(want("rack"), c.guest, slot)
		c.ask(want(c.boards...))
		c.ask(want("licence"), slot, inside(c.ask(want(fmt.Sprint("job", i))).Fence))
	}
	return c
}

// twoPools has n holders of two pools, of which the younger half falls silent, and n waiters for both.
func twoPools(tb testing.TB, n int) *crowd {
	c := emptyCrowd(tb, 0)
	c.Apply(schema.Entry{Now: 1})
	for i := range 2 * n {
		a := want("cpu", "memory", fmt.Sprint("job", i))
		a.Choice, a.Amounts = schema.All, []schema.Amount{{Take: 1, Count: uint32(n)}, {Take: 1, Count: uint32(n)}, {}}
		if i >= n {
			c.Apply(schema.Entry{Now: 2})
			a.Returned = true
		} else if i >= n/2 {
			a.Failover = failover
		}
		c.ask(a)
	}
	return c
}

// flooded has n jobs of each of two users in a pool of three slots. Every other job also takes a lock of its own.
func flooded(pool schema.SetSlots) func(testing.TB, int) *crowd {
	return func(tb testing.TB, n int) *crowd {
		c := emptyCrowd(tb, 0)
		pool.Lock, pool.Count = "gpu", 3
		c.do(pool)
		for i := range n {
			a := want("gpu", fmt.Sprint("job", i))
			a.Choice, a.Amounts = schema.All, []schema.Amount{{Take: 1}, {}}
			c.ask(a, as(i%2))
			c.ask(want("gpu"), slot, as(i%2))
		}
		return c
	}
}

func as(user int) func(*schema.Acquire) {
	return func(a *schema.Acquire) { a.User = fmt.Sprint("user", user) }
}

func takeTurn(c *crowd) {
	for i := range 6 {
		c.do(schema.Release{Fence: c.Holders("gpu")[0].Fence})
		c.ask(want("gpu"), slot, as(i%2))
	}
}

// manyParts divides a reservation among n parts with a failover time. Each part has one guest that has
// its slot, and one that waits for it. The holds own and part are the first such guest and its parent.
func manyParts(tb testing.TB, n int) *crowd {
	c := emptyCrowd(tb, 0)
	c.do(schema.SetSlots{Lock: "rack", Count: uint32(n + 1)})
	c.ticket.Seal = schema.Seal{1}
	c.ticket.Fence = c.ask(want("rack"), c.guest, func(a *schema.Acquire) { a.Terms.Take = uint32(n + 1) }).Fence
	for i := range n {
		ticket := schema.Ticket{Fence: c.ticket.Fence, Seal: schema.Seal{2, byte(i), byte(i >> 8)}}
		under := func(a *schema.Acquire) { a.Terms.Ticket = ticket }
		part := c.ask(want("rack"), c.guest, slot, failsOver, func(a *schema.Acquire) { a.Guests, a.Notice, a.Terms.OwnSeal = true, 1000, ticket.Seal })
		guest := c.ask(want("rack"), under, slot)
		c.ask(want("rack"), under, slot)
		if i == 0 {
			c.part, c.own = part.Fence, guest.Fence
		}
	}
	return c
}

// passable has n/2 waiters that have room in two pools, but wait for a third lock.
func passable(tb testing.TB, n int) *crowd {
	c := emptyCrowd(tb, 0)
	for range n / 2 {
		a := want("cpu", "memory", "dir")
		a.Choice, a.Amounts = schema.All, []schema.Amount{{Take: 1, Count: 1000}, {Take: 1, Count: 1000}, {}}
		c.ask(a)
	}
	return c
}

func want(locks ...string) schema.Acquire {
	return schema.Acquire{Locks: locks, Block: true, Autounlock: true, Process: schema.Process{Host: "other", PID: 1}, Extras: schema.Extras{Terms: new(schema.Terms)}}
}

type term = func(*schema.Acquire)

func slot(a *schema.Acquire)             { a.Terms.Take = 1 }
func urgent(a *schema.Acquire)           { a.Priority = 10 }
func onMine(a *schema.Acquire)           { a.Process, a.Owner, a.Notice = mine, "me", 1000 }
func failsOver(a *schema.Acquire)        { a.Failover = failover }
func (c *crowd) guest(a *schema.Acquire) { a.Terms.Ticket = c.ticket }
func inside(f schema.Fence) term {
	return func(a *schema.Acquire) { a.Inside = []schema.Outer{{Fence: f}} }
}

func (c *crowd) ask(a schema.Acquire, terms ...term) schema.Result {
	c.seq++
	a.Owner = fmt.Sprint("u", c.seq)
	for _, add := range terms {
		add(&a)
	}
	if *a.Terms == (schema.Terms{}) {
		a.Terms = nil
	}
	if a.Process != mine {
		return c.do(a)
	}
	if len(a.Inside) > 0 {
		a.Owner = "nested"
	}
	return c.fromNode(a)
}

func (c *crowd) do(cmd schema.Command) schema.Result { return c.propose(schema.Proposal{Command: cmd}) }

func (c *crowd) fromNode(cmd schema.Command) schema.Result {
	c.seq++
	return c.propose(schema.Proposal{Ask: schema.Ask{Node: c.node, Seq: c.seq}, Floor: c.seq, Command: cmd})
}

func (c *crowd) propose(p schema.Proposal) schema.Result {
	r := c.Apply(schema.Entry{Proposals: []schema.Proposal{p}}).Results[0]
	if r.Code != schema.Done && r.Code != schema.Granted && r.Code != schema.Queued {
		c.tb.Fatalf("%#v: %v %s", p.Command, r.Code, r.Reason)
	}
	return r
}

// runUntil lets the time pass, and returns the number of events of one kind.
func (c *crowd) runUntil(end schema.Millis, kind schema.EventKind) (n int) {
	for at, ok := c.NextDeadline(); ok && at <= end; at, ok = c.NextDeadline() {
		for _, e := range c.Apply(schema.Entry{Now: at}).Events {
			if e.Kind == kind {
				n++
			}
		}
	}
	return n
}

func (c *crowd) reconnect() {
	c.do(schema.NodesAway{Nodes: []schema.Incarnation{c.node}})
	c.do(schema.NodesBack{Nodes: []schema.Incarnation{c.node}})
}

func (c *crowd) list() { Locks(c.Snapshot().Table(c.Now()), "") }

func (c *crowd) failOver() {
	silent := c.Counts().Holds / 2
	granted := c.runUntil(3*failover, schema.EventGranted)
	if granted != silent {
		c.tb.Fatalf("%d of %d holds have failed over", granted, silent)
	}
}

func TestHostIsListedAsInTheWholeTable(t *testing.T) {
	for _, c := range []*crowd{newCrowd(t, 80, 3), twoPools(t, 40)} {
		c.do(schema.NodesAway{Nodes: []schema.Incarnation{c.node}})
		c.ask(want("memory", "licence"), urgent)
		c.ask(want("cpu", "job1"))
		table := c.Snapshot().Table(c.Now())
		for _, host := range []string{"mine", "other"} {
			got, want := OfHost(&c.Machine.View, 0, host), onHost(table, host)
			if !reflect.DeepEqual(got, want) {
				t.Errorf("%s: got %+v, want %+v", host, got, want)
			}
			for _, h := range got.Holds {
				waiters := map[*schema.Wait]bool{}
				for _, name := range h.Locks {
					for w := range c.Queue(name) {
						waiters[w] = true
					}
				}
				if h.Waiters != len(waiters) {
					t.Errorf("%v: got %d waiters, want %d", h.Locks, h.Waiters, len(waiters))
				}
			}
		}
	}
}

// BenchmarkQueues uses 10,000 waiters in each queue, and 64 boards. A request includes its withdrawal.
func BenchmarkQueues(b *testing.B) {
	c := newCrowd(b, 10_000, 64)
	run := func(name string, do func()) {
		b.Run(name, func(b *testing.B) {
			c.tb = b
			b.ReportAllocs()
			for b.Loop() {
				do()
			}
		})
	}
	request := func(name string, locks []string, terms ...term) {
		run(name, func() {
			c.ask(want(locks...), terms...)
			c.do(schema.Release{Owner: fmt.Sprint("u", c.seq), Locks: locks[:1]})
		})
	}
	request("pool/plain", []string{"licence"}, slot)
	request("pool/nested", []string{"licence"}, slot, inside(c.own))
	request("pool/nested-in-wanted", []string{"licence"}, slot, inside(c.board))
	request("boards/plain", c.boards)
	request("boards/priority", c.boards, urgent)
	run("host/reconnect", c.reconnect)
	run("host/list", func() { OfHost(&c.Machine.View, 0, "mine") })
	run("roll-call", func() {
		calls := c.runUntil(c.Now()+failover-1000, schema.EventRollCall)
		if calls != c.QueueLen(c.boards[0]) {
			c.tb.Fatalf("%d calls for %d waiters", calls, c.QueueLen(c.boards[0]))
		}
		for _, h := range c.Unrenewed() {
			c.do(schema.Renew{Owner: h.Owner, Fence: h.Fence})
		}
	})
}

func BenchmarkTwoPools(b *testing.B) {
	for _, n := range []int{1000, 10_000} {
		b.Run(fmt.Sprint("list/", n), func(b *testing.B) {
			c := twoPools(b, n)
			for b.Loop() {
				c.list()
			}
		})
		b.Run(fmt.Sprint("failover/", n), func(b *testing.B) {
			for range b.N {
				b.StopTimer()
				c := twoPools(b, n)
				b.StartTimer()
				c.failOver()
			}
		})
	}
}

// onHost is like OfHost, but reads the whole table.
func onHost(t schema.Table, host string) (l api.Locks) {
	v := Of(t)
	for i, h := range t.Holds {
		if h.Suspended == nil && t.Sites.Means(host, h.Process.Origin()) {
			l.Holds = append(l.Holds, v.Hold(i))
		}
	}
	for i, w := range t.Waits {
		if t.Sites.Means(host, w.Request.Process.Origin()) {
			l.Waiters = append(l.Waiters, v.Waiter(i))
		}
	}
	return l
}
