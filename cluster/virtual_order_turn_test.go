package cluster

import (
	"context"
	"io"
	"net"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/peers"
	"github.com/lockerd/lockerd/fsm/schema"
)

// TestOrdersArePreparedInTurn opens two orders for the same processes. One node is slow to
// prepare the first order. It must not prepare the second order before the first. Otherwise
// one node could refuse the first order and another node the second, and both orders would
// fail.
func TestOrdersArePreparedInTurn(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s := newOrderSim(t, 3, 1)
		defer s.close()
		for _, x := range s.execs {
			x.oneAtATime = true
		}
		n := s.nodes["n1"]
		slow := s.execs["n2"].block("prepare 1")
		last := s.execs["n1"].block("prepare 2")
		r := api.OrderRequest{Action: "freeze", Nodes: []string{"n1", "n2"}}
		first, second := s.open(n, r), s.open(n, r)
		if first != 1 || second != 2 {
			t.Fatalf("got orders %d and %d, want 1 and 2", first, second)
		}
		time.Sleep(time.Second) // until all nodes wait
		slow()
		s.reach(n, first, schema.OrderFrozen)
		last()
		if o := s.reach(n, second, schema.OrderClosed); o.Reason != "failed" {
			t.Errorf("got %+v, want it failed", o)
		}
		s.reach(n, first, schema.OrderFrozen)
		if _, err := n.Thaw(t.Context(), api.ThawRequest{ID: first}, "ann"); err != nil {
			t.Fatal(err)
		}
		s.closed(n, first, schema.OrderThawed, "ann")
	})
}

// TestDetachedOrderSurvivesItsNode kills the node that serves the request for a detached order,
// while the nodes prepare. The order is in the table, so it goes on until its deadline.
func TestDetachedOrderSurvivesItsNode(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s := newOrderSim(t, 3, 2)
		defer s.close()
		by, n := s.nodes["agent2"], s.nodes["agent1"]
		release := s.execs["agent1"].block("prepare")
		id := s.open(by, api.OrderRequest{Action: "freeze", Nodes: []string{"agent1"}, TimeoutMS: 10_000})
		s.kill(by)
		release()
		s.reach(n, id, schema.OrderFrozen)
		time.Sleep(5 * time.Second)
		if len(s.frozen()) != 1 {
			t.Error("the order has ended before its deadline")
		}
		s.closed(n, id, schema.OrderDeadline, "its deadline has passed")
	})
}

// TestOrdersFreezeInTurn has two orders for the same processes, and all nodes have prepared
// both. One node is slow to freeze for the first order. It must not freeze for the second
// order before the first. Otherwise one node could be frozen for the first order and another
// node for the second, and both orders would fail.
func TestOrdersFreezeInTurn(t *testing.T) {
	bubble(t, func(t *testing.T) {
		s := newOrderSim(t, 3, 0)
		defer s.close()
		for _, x := range s.execs {
			x.oneFrozen = true
		}
		n := s.nodes["n1"]
		slow, other := s.execs["n1"].block("freeze 1"), s.execs["n2"].block("freeze 2")
		r := api.OrderRequest{Action: "freeze", Nodes: []string{"n1", "n2"}}
		first, second := s.open(n, r), s.open(n, r)
		if first != 1 || second != 2 {
			t.Fatalf("got orders %d and %d, want 1 and 2", first, second)
		}
		time.Sleep(time.Second) // until all nodes wait
		slow()
		s.reach(n, first, schema.OrderFrozen)
		other()
		if o := s.reach(n, second, schema.OrderClosed); o.Reason != "failed" {
			t.Errorf("got %+v, want it failed", o)
		}
		s.reach(n, first, schema.OrderFrozen)
		if _, err := n.Thaw(t.Context(), api.ThawRequest{ID: first}, "ann"); err != nil {
			t.Fatal(err)
		}
		s.closed(n, first, schema.OrderThawed, "ann")
	})
}

// lossyConns are the connections that a node has dialed. The method lose breaks them at the
// node's end only. The other end notices nothing, and the data that it sends is lost.
type lossyConns struct {
	mu    sync.Mutex
	conns []*lossyConn
	held  chan struct{} // if not nil, dials wait until it is closed
}

type lossyConn struct {
	net.Conn
	lost     chan struct{} // closed when the connection breaks
	noteGone func()        // called when the node notices the loss, or closes the connection
	gone     chan struct{} // closed by noteGone
}

// SetReadDeadline implements net.Conn. A lost connection keeps the deadline that the method
// lose has set, because this deadline wakes the connection's reader.
func (c *lossyConn) SetReadDeadline(t time.Time) error {
	select {
	case <-c.lost:
		return nil
	default:
		return c.Conn.SetReadDeadline(t)
	}
}

func (c *lossyConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	select {
	case <-c.lost:
		c.noteGone()
		return 0, syscall.ECONNRESET
	default:
		return n, err
	}
}

func (c *lossyConn) Close() error {
	defer c.noteGone()
	select {
	case <-c.lost:
		return nil
	default:
		return c.Conn.Close()
	}
}

func (w *lossyConns) dialer(dial func(context.Context, string) (net.Conn, error)) func(context.Context, string) (net.Conn, error) {
	return func(ctx context.Context, to string) (net.Conn, error) {
		w.mu.Lock()
		held := w.held
		w.mu.Unlock()
		if held != nil {
			select {
			case <-held:
			case <-ctx.Done():
				return nil, ctx.Err()
			}
		}
		conn, err := dial(ctx, to)
		if err != nil {
			return nil, err
		}
		gone := make(chan struct{})
		c := &lossyConn{conn, make(chan struct{}), sync.OnceFunc(func() { close(gone) }), gone}
		w.mu.Lock()
		defer w.mu.Unlock()
		w.conns = append(w.conns, c)
		return c, nil
	}
}

// lose breaks all connections. The node cannot make new ones until release is called.
func (w *lossyConns) lose() (release func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, c := range w.conns {
		close(c.lost)
		_ = c.Conn.SetReadDeadline(time.Unix(1, 0)) // wakes the reader
	}
	w.held = make(chan struct{})
	return func() { close(w.held) }
}

// drain reads and drops what the other ends still send, until they close.
func (w *lossyConns) drain(wg *sync.WaitGroup) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, c := range w.conns {
		wg.Go(func() {
			<-c.gone
			_ = c.Conn.SetReadDeadline(time.Time{})
			_, _ = io.Copy(io.Discard, c.Conn)
			_ = c.Conn.Close()
		})
	}
}

// TestMissedOrderIsToldFirst breaks the connection of an agent before the first order is sent.
// The leader does not notice, so the message is lost. The agent reconnects, and then a second
// order for the same processes is opened. The agent must hear of the missed order first.
func TestMissedOrderIsToldFirst(t *testing.T) {
	bubble(t, func(t *testing.T) {
		w := &lossyConns{}
		var drains sync.WaitGroup
		defer drains.Wait()
		s := newOrderSimWith(t, 3, 1, func(cfg *Config) {
			if cfg.Name == "agent1" {
				cfg.Dial = w.dialer(cfg.Dial)
			}
		})
		defer s.close()
		for _, x := range s.execs {
			x.oneAtATime = true
		}
		leader, inc := s.leader(), s.nodes["agent1"].pending.Incarnation()
		connection := func() *peers.Peer {
			return leader.server.peers.Of(inc)
		}
		old := connection()
		release := w.lose()
		w.drain(&drains)
		r := api.OrderRequest{Action: "freeze", Nodes: []string{"agent1", leader.Name()}}
		first := s.open(leader, r)
		if connection() != old {
			t.Fatal("the leader has noticed the loss, so this tests nothing")
		}
		release()
		s.until("the agent to come back", func() bool { return connection() != old && connection() != nil })
		last := s.execs[leader.Name()].block("prepare 2") // so that only the agent can refuse the second order
		second := s.open(leader, r)
		s.reach(leader, first, schema.OrderFrozen)
		last()
		if o := s.reach(leader, second, schema.OrderClosed); o.Reason != "failed" {
			t.Errorf("got %+v, want it failed", o)
		}
		if _, err := leader.Thaw(t.Context(), api.ThawRequest{ID: first}, "ann"); err != nil {
			t.Fatal(err)
		}
		s.closed(leader, first, schema.OrderThawed, "ann")
	})
}
