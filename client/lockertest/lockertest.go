// Package lockertest runs a real lockerd node inside a test. The node listens on loopback, keeps its
// data in a temporary directory, and needs no installed program. Like lockerd, it runs on Linux.
package lockertest

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync"
	"testing"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/client/lockertest/testnode"
)

// Server is a cluster of one node.
type Server struct {
	node   *testnode.Node
	client *client.Client
	closed sync.Once
}

// Start returns a server that is ready, and closes it at the end of the test.
func Start(t testing.TB) *Server {
	t.Helper()
	s, err := New()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := s.Close(); err != nil {
			t.Errorf("close the lock server: %v", err)
		}
	})
	return s
}

// New is Start for examples and TestMain. The caller must close the server.
func New() (*Server, error) {
	node, err := testnode.Start()
	if err != nil {
		return nil, err
	}
	s := &Server{node: node}
	s.client, err = client.NewClient(client.Config{Dial: s.Dial})
	if err != nil {
		return nil, errors.Join(err, node.Close())
	}
	return s, nil
}

// Addr returns the address of the client port, as host:port.
func (s *Server) Addr() string { return s.node.Addr() }

// Client returns the server's client. It ignores the environment and client.toml, so parallel tests
// can each have their own server.
func (s *Server) Client() *client.Client { return s.client }

// Dial connects to the server. It fits client.Config.Dial and client.Options.Dial.
func (s *Server) Dial(ctx context.Context) (net.Conn, error) {
	select {
	case <-s.node.Done():
		return nil, fmt.Errorf("the test's lock server has stopped: %w", client.ErrClosed)
	default:
		return new(net.Dialer).DialContext(ctx, "tcp", s.Addr())
	}
}

// Setenv makes [client.Do] and child processes use this server until the test ends. Like t.Setenv,
// it cannot be used in parallel tests.
func (s *Server) Setenv(t testing.TB) {
	for _, entry := range s.node.Environ() {
		name, value, _ := strings.Cut(entry, "=")
		t.Setenv(name, value)
	}
}

// Break ends all holds of a lock at once, so that a test can see how its code handles a loss.
func (s *Server) Break(name string) error { return s.node.Break(name) }

// Close closes the server's client, stops the node, and removes its data.
func (s *Server) Close() (err error) {
	s.closed.Do(func() { err = errors.Join(s.client.Close(), s.node.Close()) })
	return err
}
