package cluster

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/lockerd/lockerd/fsm/schema"
)

func TestStatusReport(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s := newSim(t, 3)
		defer s.close()
		lead := s.leader()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if _, _, err := lead.Acquire(ctx, schema.Acquire{Owner: "o", Locks: []string{"a"}}, func(schema.Event) {}); err != nil {
			t.Fatal(err)
		}
		for _, n := range s.nodes {
			if err := n.Ready(ctx); err != nil {
				t.Errorf("%s: %v", n.Name(), err)
			}
			r, err := n.Report(ctx, false)
			if err != nil {
				t.Fatal(err)
			}
			want := "follower"
			if n == lead {
				want = "leader"
			}
			if r.Role != want || !r.Ready || r.LeaderID != lead.self.id || r.LeaderAddr != lead.self.addr || len(r.Servers) != 3 {
				t.Errorf("%s: got %+v, want a ready %s with 3 servers", n.Name(), r, want)
			}
			if r.Counts.Holds != 1 || r.Counts.Fence != 1 || r.Term == 0 || r.Commit == 0 {
				t.Errorf("%s: got %+v with counts %+v, want 1 hold with fence 1", n.Name(), r, r.Counts)
			}
		}
		// A leader with a nearly full disk refuses new locks. Its status gives the free space
		// as the reason why it is not ready.
		full := lead
		full.server.diskWatch.Space.Set(5<<20, true)
		err := full.Ready(ctx)
		r, err2 := full.Report(ctx, false)
		if err == nil || !strings.Contains(err.Error(), "nearly full, with 5 MB free") || err2 != nil || r.Ready || r.Reason != err.Error() || !r.DiskLow || r.DiskFree != 5<<20 {
			t.Errorf("with a full disk: got %v, %+v, %v; want not ready, 5 MB free", err, r, err2)
		}
		full.server.diskWatch.Space.Set(1<<40, false)
		// Nodes join the table one by one. Wait until all replicas have applied the same
		// entries.
		digests, indices := map[string]bool{}, map[uint64]bool{}
		for range 1000 {
			clear(digests)
			clear(indices)
			for _, n := range s.nodes {
				r, err := n.Report(ctx, true)
				if err != nil {
					t.Fatal(err)
				}
				digests[r.Digest], indices[r.Index] = true, true
			}
			if len(indices) == 1 {
				break
			}
			time.Sleep(10 * time.Millisecond)
		}
		if len(indices) != 1 || len(digests) != 1 {
			t.Errorf("the replicas differ: digests %v at entries %v", digests, indices)
		}
	})
}

func TestStatusReportWithoutAQuorum(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s := newSim(t, 3)
		defer s.close()
		lead := s.leader()
		s.net.Isolate(lead.cfg.Name + ":1")
		time.Sleep(30 * time.Second) // until connections break and the leader steps down
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		err := lead.Ready(ctx)
		if !errors.Is(err, errNoLeader) || !strings.Contains(err.Error(), "1 of 3 servers") {
			t.Errorf("Ready: got %v, want %v with 1 of 3 servers", err, errNoLeader)
		}
		r, rerr := lead.Report(ctx, false)
		if rerr != nil || r.Ready || !strings.Contains(r.Reason, "1 of 3 servers") || r.Role == "leader" {
			t.Errorf("Report: got %+v, %v; want not ready, 1 of 3 servers", r, rerr)
		}
		for _, v := range r.Servers {
			if v.Reachable != (v.ID == lead.self.id) {
				t.Errorf("got server %+v, want only %s reachable", v, lead.self.id)
			}
		}
		if m, err := lead.Members(ctx); err != nil || len(m) != 1 {
			t.Errorf("Members: got %+v, %v; want 1 member", m, err)
		}
		s.net.Heal()
	})
}
