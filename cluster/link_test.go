package cluster

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"os"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/lockerd/lockerd/cluster/internal/outbox"
	"github.com/lockerd/lockerd/cluster/internal/peerwire"
	"github.com/lockerd/lockerd/internal/conn/keys"
	"github.com/lockerd/lockerd/internal/conn/keys/keystest"
	"github.com/lockerd/lockerd/transport"
)

// spareLink returns a link that the node's router does not know, and that does not run.
func (n *Node) spareLink(id, addr string) *link {
	return newLink(nodeForLinks{n}, &n.router.rest, n.log, id, addr)
}

// TestRefusalsAreLoggedOnce connects a node to a server that refuses it. The node tries again
// every second. It logs a refusal only if the previous try had another result.
func TestRefusalsAreLoggedOnce(t *testing.T) {
	var log bytes.Buffer
	n := unopened(t, Config{Logger: hclog.New(&hclog.LoggerOptions{Output: &log})})
	l := n.spareLink("", "")
	for _, reason := range []string{"too old", "too old", "", "too old", "removed", "removed"} {
		here, there := net.Pipe()
		go func() {
			_, _, _ = transport.ReadFrame(bufio.NewReader(there), nil, peerwire.MaxHello)
			_, _ = there.Write(transport.AppendFrame(nil, peerwire.FrameWelcome, mustJSON(peerwire.Welcome{Error: reason})))
			_, _ = io.Copy(io.Discard, there)
		}()
		if _, err := l.greet(here, bufio.NewReader(here)); (err != nil) != (reason != "") {
			t.Errorf("refused with %q: got error %v", reason, err)
		}
		here.Close()
	}
	if got := strings.Count(log.String(), "refuses this node"); got != 3 {
		t.Errorf("the refusal is logged %d times, want 3 times:\n%s", got, &log)
	}
}

// TestSilentServerIsNoticed connects a node to a server that hangs: its kernel still accepts what
// the node sends, but nothing comes back. The node's own pings must not keep the connection open.
func TestSilentServerIsNoticed(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s := newSim(t, 1)
		defer s.close()
		l := s.leader().spareLink("", "")
		here, there := net.Pipe()
		defer there.Close()
		go func() { _, _ = io.Copy(io.Discard, there) }()
		out := outbox.New(here)
		defer out.Close()
		go out.Run()
		go l.pingLoop(t.Context(), here, out)
		defer time.AfterFunc(10*pingTimeout, func() { here.Close() }).Stop()
		began := time.Now()
		if err := l.read(here, bufio.NewReader(here)); !errors.Is(err, os.ErrDeadlineExceeded) || time.Since(began) != pingTimeout {
			t.Errorf("got %v after %v, want %v after %v", err, time.Since(began), os.ErrDeadlineExceeded, pingTimeout)
		}
	})
}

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
		time.Sleep(redialMin - time.Millisecond)
		if follower.server.raft.CurrentTerm() == term {
			t.Errorf("no election within %v", redialMin)
		}
		resetsAll.Store(true)
		time.Sleep(10 * time.Second)
		if n := resets.Load(); n > 200 {
			t.Errorf("%d connections in 10 s, want at most 200", n)
		}
	})
}

func TestQuestionBeyondTheLimitOfAFrameIsNotSent(t *testing.T) {
	_, err := new(link).ask(t.Context(), peerwire.AskStatus, make([]byte, maxPeerRequest))
	if err == nil || !strings.Contains(err.Error(), "too many for a message") {
		t.Errorf("got %v, want the limit", err)
	}
}
