package gossip

import (
	"bytes"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/memberlist"

	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/test/testenv"
	"github.com/lockerd/lockerd/internal/test/testwait"
)

func TestOnlyUnansweredReportsAreSpread(t *testing.T) {
	var unanswered []schema.ProcessGone
	for pid := range int32(50) {
		unanswered = append(unanswered, schema.ProcessGone{Process: schema.Process{Host: "h", PID: pid}, Fences: make([]schema.Fence, 1+20*pid)})
	}
	heard := make(map[int32]bool)
	g := unconnected(Config{
		Deaths: func() []schema.ProcessGone { return unanswered },
		Heard:  func(gone schema.ProcessGone) { heard[gone.Process.PID] = true },
	})
	const overhead, limit = 3, 1300
	for i := 0; len(heard) < len(unanswered); i++ {
		size := 0
		for _, b := range g.GetBroadcasts(overhead, limit) {
			size += overhead + len(b)
			g.NotifyMsg(b)
		}
		if size > limit || i > 10_000 {
			t.Fatalf("datagram %d has %d bytes, and %d reports have arrived", i, size, len(heard))
		}
	}
	unanswered = nil
	if list := g.GetBroadcasts(overhead, limit); len(list) > 0 {
		t.Errorf("sent %q after all reports were answered", list)
	}
}

func TestMemoryOfFormerMembersIsBounded(t *testing.T) {
	g := unconnected(Config{ID: "a", Cluster: func() string { return "c" }, ServerIDs: func() []string { return []string{"0"} }})
	g.foreign = make(map[string]bool)
	for i := range 3 * maxRemembered {
		id := fmt.Sprint(i)
		node := &memberlist.Node{Name: id, Meta: encoded(Member{ID: id, Name: id, Cluster: id, Addr: id + ":1"})}
		g.NotifyJoin(node)
		g.NotifyLeave(node)
		g.forgetServers()
	}
	if n := max(len(g.lost), len(g.foreign), len(g.lastAddr), len(g.lastName), len(g.lastGossip)); n > maxRemembered || g.Address("0") == "" {
		t.Errorf("remembers %d nodes, and the address %q for a server of the cluster", n, g.Address("0"))
	}
}

// This test uses real sockets and a key, so it also checks the format of the packets of ingest.
func TestKilledMemberReturnsAtAnotherAddress(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	a := startKeyed(t, "a", "x", false, nil)
	b := startKeyed(t, "b", "x", false, a)
	awaitTalk(t, a, b)
	a.ingest(aliveMsg, news{Incarnation: 1, Node: "c", Addr: []byte{127, 0, 0, 1}, Port: b.list.Load().LocalNode().Port, Meta: encoded(Member{ID: "c"}), Vsn: a.conf.BuildVsnArray()})
	awaitAddress := func(want string) {
		testwait.Within(t, 2*time.Minute, "the address of c", func() error {
			if !slices.ContainsFunc(a.All(), func(m Member) bool { return m.ID == "c" && m.gossipAddr == want }) {
				return fmt.Errorf("got %+v, want c at %s", a.All(), want)
			}
			return nil
		})
	}
	awaitAddress(b.addr) // another node has the old address by now
	awaitAddress(startKeyed(t, "c", "x", false, a).addr)
}

func FuzzNotifyMsg(f *testing.F) {
	f.Add(encoded(schema.ProcessGone{Fences: []schema.Fence{1}}))
	f.Add([]byte(`@{"i":"a","a":"","r":"127.0.0.1:1"}`))
	f.Add([]byte(`@{"i":"b","a":"127.0.0.1:1"}`))
	f.Fuzz(func(_ *testing.T, b []byte) {
		g := unconnected(Config{ID: "a", Heard: func(schema.ProcessGone) {}}) // it has no socket
		g.conflicts = map[string]*conflict{"b": {}}
		g.NotifyMsg(b)
	})
}

// An agent has a new id after each start. It still counts as the node that was lost.
func TestRestartedAgentIsLoggedAsBackAndLeavesNothing(t *testing.T) {
	var log bytes.Buffer
	g := &Gossip{
		Config: Config{ID: "a"}, log: hclog.New(&hclog.LoggerOptions{Output: &log}),
		members: map[string]Member{}, lost: map[string]bool{},
	}
	const starts = 3
	for i := range starts {
		id := fmt.Sprint("id", i)
		g.admit(Member{ID: id, Name: "farm1", Agent: true})
		g.NotifyLeave(&memberlist.Node{Name: id})
	}
	if back := strings.Count(log.String(), "answers again"); back != starts-1 || len(g.lost) != 1 {
		t.Errorf("logged %d returns and remembers %d lost nodes, want %d and 1", back, len(g.lost), starts-1)
	}

	// After a crash, the new id may join before the old one counts as dead.
	g.admit(Member{ID: "old", Name: "farm1", Agent: true})
	g.admit(Member{ID: "new", Name: "farm1", Agent: true})
	log.Reset()
	if g.NotifyLeave(&memberlist.Node{Name: "old"}); log.Len() > 0 || len(g.lost) > 0 {
		t.Errorf("logged %q and remembers %d lost nodes, want nothing for an agent that runs", &log, len(g.lost))
	}
}

// Several parts of a node call Announce, each after its own change. The last change must win.
func TestConcurrentAnnouncementsLeaveTheNewestData(t *testing.T) {
	var changes atomic.Int64
	g, err := Open(Config{
		Log: hclog.NewNullLogger(), Context: t.Context(), ID: "a", Bind: "127.0.0.1:0",
		Cluster: func() string { return "" },
		Self: func() Member {
			defer runtime.Gosched() // let another call overtake this one
			return Member{ID: "a", Name: fmt.Sprint("n", changes.Load())}
		},
		Deaths: func() []schema.ProcessGone { return nil },
	})
	if err != nil {
		t.Fatal(err)
	}
	defer g.Close()
	for range 200 {
		var calls sync.WaitGroup
		for range 8 {
			calls.Go(func() {
				changes.Add(1)
				g.Announce()
			})
		}
		calls.Wait()
		if got, want := g.All()[0].Name, fmt.Sprint("n", changes.Load()); got != want {
			t.Fatalf("the node is known as %s, want %s", got, want)
		}
	}
}
