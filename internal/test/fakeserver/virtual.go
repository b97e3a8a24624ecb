package fakeserver

import (
	"context"
	"net"
	"slices"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/conn/clienthost"
)

// StartVirtual is Start for a bubble of testing/synctest, whose clock stands still while a real socket is in use.
func StartVirtual(t testing.TB, name string, shared *Table) *Server {
	ctx, stop := context.WithCancel(context.Background())
	return listen(t, &pipeListener{name: name, conns: make(chan net.Conn), closed: ctx.Done(), stop: stop}, 2, shared)
}

// pipeListener accepts connections in memory.
type pipeListener struct {
	name   string
	conns  chan net.Conn
	closed <-chan struct{}
	stop   func()
}

func (p *pipeListener) Addr() net.Addr { return &net.UnixAddr{Name: "/" + p.name} }
func (p *pipeListener) Close() error   { p.stop(); return nil }

func (p *pipeListener) Accept() (net.Conn, error) {
	select {
	case c := <-p.conns:
		return c, nil
	case <-p.closed:
		return nil, net.ErrClosed
	}
}

// DialVirtual connects to a server of [StartVirtual].
func (s *Server) DialVirtual() (net.Conn, error) {
	p := s.ln.(*pipeListener)
	near, far := net.Pipe()
	select {
	case p.conns <- far:
		return near, nil
	case <-p.closed:
		return nil, net.ErrClosed
	}
}

// VirtualHost returns a host that has the clock of the bubble, and reaches the given virtual servers.
func VirtualHost(servers ...*Server) *clienthost.Process {
	boot := time.Now().Add(-time.Hour)
	return &clienthost.Process{
		Host: "here", Clock: func() time.Duration { return time.Since(boot) },
		Dial: func(_ context.Context, server string) (net.Conn, error) {
			i := slices.IndexFunc(servers, func(s *Server) bool { return s.Addr() == server })
			return servers[i].DialVirtual()
		},
	}
}
