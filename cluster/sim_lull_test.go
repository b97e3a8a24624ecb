package cluster

import (
	"context"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/lockerd/lockerd/fsm/schema"
)

// countedWrites counts the writes to a connection.
type countedWrites struct {
	net.Conn
	n *atomic.Int64
}

func (c countedWrites) Write(b []byte) (int, error) {
	c.n.Add(1)
	return c.Conn.Write(b)
}

func TestIdleLeaderIsQuietAndItsFollowersStayUpToDate(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s := newSim(t, 0)
		defer s.close()
		var writes atomic.Int64
		s.configure = func(c *Config) {
			dial := c.Dial
			c.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
				conn, err := dial(ctx, addr)
				if err != nil {
					return nil, err
				}
				return countedWrites{conn, &writes}, nil
			}
		}
		s.grow(3)
		leader := s.leader()
		time.Sleep(10 * time.Second)
		writes.Store(0)
		time.Sleep(10 * time.Second)
		if n := writes.Load(); n > 400 { // heartbeats and pings make about 200, and Raft's repeats would add 1,300
			t.Errorf("three idle servers have sent %d requests in 10 s, want at most 400", n)
		}

		for round := range 10 {
			time.Sleep(time.Second + time.Duration(round)*53*time.Millisecond) // at different points of the lull
			submitted := make(chan error, 1)
			go func() {
				_, err := leader.Submit(t.Context(), schema.Tick{})
				submitted <- err
			}()
			time.Sleep(3 * commitTimeout)
			if len(submitted) == 0 || <-submitted != nil {
				t.Fatalf("round %d: the first command after a lull is not committed", round)
			}
			for _, n := range s.nodes {
				got, want := n.server.replica.AppliedIndex(), leader.server.replica.AppliedIndex()
				if got != want {
					t.Errorf("round %d: %s has applied entry %d, and the leader %d", round, n.Name(), got, want)
				}
			}
		}
	})
}
