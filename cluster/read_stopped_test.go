package cluster

import (
	"context"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/lockerd/lockerd/fsm/schema"
)

// stoppable is a node's dialer. While it is stopped, the node gets no data from the
// connections that it has opened. The answers of other nodes wait there. So the node behaves
// like a process that got SIGSTOP.
type stoppable struct {
	mu      sync.Mutex
	stopped chan struct{} // closed when the process continues
}

func newStoppable() *stoppable {
	s := &stoppable{stopped: make(chan struct{})}
	close(s.stopped)
	return s
}

func (s *stoppable) stop() (resume func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	ch := make(chan struct{})
	s.stopped = ch
	return func() { close(ch) }
}

func (s *stoppable) dialer(dial func(context.Context, string) (net.Conn, error)) func(context.Context, string) (net.Conn, error) {
	return func(ctx context.Context, addr string) (net.Conn, error) {
		c, err := dial(ctx, addr)
		if err != nil {
			return nil, err
		}
		return stoppableConn{c, s}, nil
	}
}

type stoppableConn struct {
	net.Conn
	of *stoppable
}

// Read implements net.Conn.
func (c stoppableConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.of.mu.Lock()
	stopped := c.of.stopped
	c.of.mu.Unlock()
	<-stopped
	return n, err
}

// TestLeaderThatWasStoppedReadsTheLatest stops the leader until another leader has granted the
// lock to another owner. The old leader then finds answers in its sockets that confirm its
// leadership. These answers are to messages from before the election of the new leader. So
// they do not prove that the old leader still leads, and its answer to a read must show the
// new owner.
func TestLeaderThatWasStoppedReadsTheLatest(t *testing.T) {
	bubble(t, func(t *testing.T) {
		dialers := make(map[string]*stoppable)
		s := newSim(t, 0)
		s.configure = func(c *Config) {
			dialers[c.Name] = newStoppable()
			c.Dial = dialers[c.Name].dialer(c.Dial)
			if c.Name == "n1" {
				c.HeartbeatTimeout = time.Minute // so that n1 does not notice by its clock that it was stopped
			}
		}
		s.grow(3)
		defer s.close()
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
		defer cancel()
		old := s.nodes["n1"]
		if s.leader() != old {
			if _, err := s.leader().Transfer(ctx, "n1"); err != nil {
				t.Fatal(err)
			}
		}
		for old.router.leading.Load() == nil {
			time.Sleep(time.Millisecond)
		}
		acquire := func(n *Node, owner string) {
			t.Helper()
			if res, err := n.Submit(ctx, schema.Acquire{Owner: owner, Locks: []string{"x"}}); err != nil || res.Code != schema.Granted {
				t.Fatalf("%s: got %+v, %v; want granted", owner, res, err)
			}
		}
		acquire(old, "amy")
		time.Sleep(time.Second)

		resume := dialers["n1"].stop()
		time.Sleep(100 * time.Millisecond) // until all answers to earlier messages have arrived
		s.net.Isolate(s.addr("n1"))
		next := s.nodes["n2"]
		for s.nodes["n2"].router.leading.Load() == nil && s.nodes["n3"].router.leading.Load() == nil {
			time.Sleep(time.Millisecond)
		}
		if res, err := next.Submit(ctx, schema.Release{Owner: "amy", Locks: []string{"x"}}); err != nil || res.Code != schema.Done {
			t.Fatalf("got %+v, %v; want done", res, err)
		}
		acquire(next, "bob")

		read := make(chan schema.Result, 1)
		go func() {
			res, err := old.Status(ctx, "amy", []string{"x"})
			if err != nil {
				t.Error(err)
			}
			read <- res
		}()
		time.Sleep(10 * time.Millisecond)
		resume()
		time.Sleep(time.Second)
		s.net.Heal()
		if res := <-read; res.Code == schema.Granted || res.Owner != "bob" {
			t.Errorf("the old leader: got %+v, want the lock held by bob", res)
		}
		// Close the old leader first. With its long timeout it would go on leading for a while
		// after the others have ended.
		if err := old.Close(ctx); err != nil {
			t.Error(err)
		}
		delete(s.nodes, "n1")
	})
}
