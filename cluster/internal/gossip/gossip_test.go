package gossip

import (
	"bytes"
	"fmt"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/memberlist"

	"github.com/lockerd/lockerd/fsm"
)

// TestLoneNodeQueuesNoDeathReports reports deaths on a node without others. The reports are
// dropped, because there is nobody to send them to.
func TestLoneNodeQueuesNoDeathReports(t *testing.T) {
	g, err := Open(Config{
		Log: hclog.NewNullLogger(), Context: t.Context(), ID: "a", Bind: "127.0.0.1:0",
		Cluster: func() string { return "" },
		Self:    func() Member { return Member{ID: "a", Name: "n1"} },
		Deaths:  func() []fsm.ProcessGone { return nil },
	})
	if err != nil {
		t.Fatal(err)
	}
	defer g.Close()
	for range 100 {
		g.Spread(fsm.ProcessGone{Process: fsm.Process{Host: "h", PID: 1}, Fences: []fsm.Fence{1}})
	}
	if queued := g.deaths.NumQueued(); queued != 0 {
		t.Errorf("got %d queued reports, want none", queued)
	}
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
		Deaths: func() []fsm.ProcessGone { return nil },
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
