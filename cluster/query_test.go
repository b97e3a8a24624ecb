package cluster

import (
	"os"
	"strings"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/peerwire"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/pidprobe"
)

func TestServerLearnsCommandsAndStatusOfAnotherNode(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s := newSim(t, 3)
		defer s.close()
		asks, other := s.leader(), s.follower()
		time.Sleep(10 * time.Second) // until every node is connected to every other
		own := schema.Process{PID: int32(os.Getpid()), Boot: pidprobe.Here()}
		earlier, elsewhere := own, own
		earlier.Start, elsewhere.Boot = 1, "another boot"
		list := []schema.Process{own, earlier, elsewhere}
		// All simulated nodes share a host, so Commands asks no other node. Send the query directly.
		remote, err := peerwire.Decoded[[]string](asks.server.peers.ByID(other.self.id).Query(t.Context(), peerwire.FrameCommandQuery, list, time.Second))
		must(t, err)
		for _, got := range [][]string{remote, asks.Commands(t.Context(), list)} {
			if len(got) != 3 || !strings.HasPrefix(got[0], os.Args[0]) || got[1]+got[2] != "" {
				t.Errorf("got %q, want only the command line of this test", got)
			}
		}
		if got, err := asks.ReportOf(t.Context(), other.Name()); err != nil || got.ID != other.self.id || len(got.Problems) > 0 {
			t.Errorf("got %+v, %v; want the status of %s, without problems", got, err, other.Name())
		}
		if _, err := asks.ReportOf(t.Context(), "n9"); err == nil {
			t.Error("got the status of a node that does not exist")
		}
	})
}
