package cluster

import (
	"context"
	"net"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/conn/keys"
	"github.com/lockerd/lockerd/internal/conn/keys/keystest"
)

// slowConn delays its first writes by 3 s each, as an overloaded host does.
type slowConn struct {
	net.Conn
	left int
}

func (c *slowConn) Write(b []byte) (int, error) {
	if c.left > 0 {
		c.left--
		time.Sleep(3 * time.Second)
	}
	return c.Conn.Write(b)
}

// An agent that repeated slow handshakes would never connect. But it must not wait as long for a
// host that is silent, or it would be late when the network returns.
func TestSimulatedAgentFinishesASlowGreeting(t *testing.T) {
	for name, key := range map[string]string{"plain": "", "TLS": keystest.File(t, keys.Server, keys.New())} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				s := newSim(t, 0)
				defer s.close()
				s.configure = func(cfg *Config) { cfg.Access.KeyFile = key }
				s.grow(1)
				s.leader()
				dials := make(chan time.Time, 100)
				s.configure = func(cfg *Config) {
					simAgent(cfg)
					cfg.Access.KeyFile = key
					dial := cfg.Dial
					cfg.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
						if dials <- time.Now(); len(dials) == 1 {
							<-ctx.Done()
							return nil, ctx.Err()
						}
						conn, err := dial(ctx, addr)
						return &slowConn{Conn: conn, left: 2}, err
					}
				}
				agent := s.start("a1")
				time.Sleep(30 * time.Second)
				if _, err := agent.Status(t.Context(), "me", []string{"a"}); err != nil || len(dials) != 2 {
					t.Fatalf("got %v after %d connections, want an answer over the second", err, len(dials))
				}
				if first, second := <-dials, <-dials; second.Sub(first) > 3*time.Second {
					t.Errorf("the agent waited %v for a silent host, want at most 3 s", second.Sub(first))
				}
			})
		})
	}
}

// The port of a dying leader resets the connections that it has just accepted. That must not delay the
// election. And a port that resets all connections must not be dialled in a busy loop.
func TestSimulatedResetByADyingLeader(t *testing.T) {
	bubble(t, func(t *testing.T) {
		const firstPause = 50 * time.Millisecond // between two dials of a link
		s := newSim(t, 0)
		defer s.close()
		var resetsAll atomic.Bool
		var resets atomic.Int32
		var dying atomic.Value
		s.configure = func(cfg *Config) {
			dial := cfg.Dial
			var wasReset atomic.Bool
			cfg.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
				if dying.Load() == addr && (!wasReset.Swap(true) || resetsAll.Load()) && resets.Add(1) < 1000 {
					return nil, syscall.ECONNRESET
				}
				return dial(ctx, addr)
			}
		}
		s.grow(3)
		s.leader()
		time.Sleep(10 * time.Second) // until every node is connected to every other
		addr, follower := s.leader().Name()+":1", s.follower()
		term := follower.server.raft.CurrentTerm()
		dying.Store(addr)
		s.net.Kill(addr)
		time.Sleep(firstPause - time.Millisecond)
		if follower.server.raft.CurrentTerm() == term {
			t.Errorf("no election within %v", firstPause)
		}
		resetsAll.Store(true)
		time.Sleep(10 * time.Second)
		if n := resets.Load(); n > 200 {
			t.Errorf("%d connections in 10 s, want at most 200", n)
		}
	})
}
