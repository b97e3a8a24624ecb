package raftnet

import (
	"errors"
	"net"
	"os"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

const (
	// sparesEach is how many spare connections are kept to each other server. A new leader
	// needs that many before it grants its first locks: one for the vote, one for heartbeats,
	// and one for entries.
	sparesEach = 3

	// refillEvery is the time between two checks of the spare connections. It also bounds the
	// time for opening one.
	refillEvery = time.Second
)

// spares are open connections that Raft has not used yet. The key of the map is the target that
// [layer.Dial] gets.
type spares struct {
	mu sync.Mutex
	to map[raft.ServerAddress][]net.Conn
}

// take returns the oldest spare connection to a target, or nil.
func (s *spares) take(target raft.ServerAddress) net.Conn {
	s.mu.Lock()
	defer s.mu.Unlock()
	list := s.to[target]
	if len(list) == 0 {
		return nil
	}
	s.to[target] = list[1:]
	return list[0]
}

func (s *spares) put(target raft.ServerAddress, c net.Conn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.to == nil {
		s.to = make(map[raft.ServerAddress][]net.Conn)
	}
	s.to[target] = append(s.to[target], c)
}

// keepOnly closes the connections to all targets that are not in wanted.
func (s *spares) keepOnly(wanted map[raft.ServerAddress]int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for target, list := range s.to {
		if wanted[target] == 0 {
			for _, c := range list {
				_ = c.Close() // if it fails, the connection has ended
			}
			delete(s.to, target)
		}
	}
}

// KeepSpares keeps some connections to each server open, until the node stops. This shortens a
// change of leader when TLS is in use. Raft opens no connections on a follower, so without spares a
// new leader would wait for several TLS handshakes in a row. A server also keeps one connection to
// itself, because it starts an election by sending TimeoutNow to itself.
func (t *Transport) KeepSpares(servers func() []raft.Server) {
	tick := time.NewTicker(refillEvery)
	defer tick.Stop()
	defer t.layer.spares.keepOnly(nil)
	for {
		wanted := make(map[raft.ServerAddress]int)
		for _, s := range servers() {
			n := sparesEach
			if s.ID == t.layer.own {
				n = 1
			}
			wanted[t.target(s.ID, s.Address)] = n
		}
		t.layer.spares.keepOnly(wanted)
		for target, n := range wanted {
			t.layer.refill(target, n)
		}
		select {
		case <-t.ctx.Done():
			return
		case <-tick.C:
		}
	}
}

// refill replaces the spare connections to a target that have ended or were taken.
func (l *layer) refill(target raft.ServerAddress, n int) {
	var open []net.Conn
	for range n {
		c := l.spares.take(target)
		if c != nil && isOpen(c) {
			open = append(open, c)
		} else if c != nil {
			_ = c.Close() // it has ended
		}
	}
	for _, c := range open {
		l.spares.put(target, c)
	}
	for range n - len(open) {
		c, err := l.open(target, refillEvery)
		if err != nil {
			return // Raft reports a server that it cannot reach
		}
		l.spares.put(target, c)
	}
}

// isOpen reports whether an unused connection is still open. The other side sends nothing, so
// if the connection is open, a Read waits until its deadline. The deadline is 1 ms ahead,
// because with a past deadline Read would return without asking the kernel.
func isOpen(c net.Conn) bool {
	if c.SetReadDeadline(time.Now().Add(time.Millisecond)) != nil {
		return false
	}
	_, err := c.Read(make([]byte, 1))
	return errors.Is(err, os.ErrDeadlineExceeded) && c.SetReadDeadline(time.Time{}) == nil
}
