// Package lockertest runs a real lockerd node inside a test. The node listens on loopback, keeps its
// data in a temporary directory, and needs no installed program. Like lockerd, it runs on Linux.
package lockertest

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/cluster"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/product"
	"github.com/lockerd/lockerd/internal/settings/clientconfig"
	"github.com/lockerd/lockerd/pidprobe"
)

// stepTime limits the node's start, its end, and each request of this package.
const stepTime = time.Minute

// Server is a cluster of one node.
type Server struct {
	addr, dir string
	node      *cluster.Node
	client    *client.Client
	closed    sync.Once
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
	s := new(Server)
	if err := s.start(); err != nil {
		return nil, errors.Join(fmt.Errorf("start a lock server: %w", err), s.Close())
	}
	return s, nil
}

func (s *Server) start() (err error) {
	if s.dir, err = os.MkdirTemp("", "lockertest"); err != nil {
		return err
	}
	clients, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return err
	}
	peers, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return errors.Join(err, clients.Close())
	}
	s.addr = clients.Addr().String()
	ctx, cancel := context.WithTimeout(context.Background(), stepTime)
	defer cancel()
	s.node, err = cluster.Open(ctx, cluster.Config{
		Name: "lockertest", Version: product.Version, Host: client.FQDN(), DataDir: s.dir, LogStore: cluster.LogStoreBolt,
		Access:  cluster.Access{Break: "any"}, // a test plays all users
		Clients: []net.Listener{clients}, PeerListener: peers, PidstatPort: -1, Logger: hclog.NewNullLogger(),
		Processes: func(dead func(pidprobe.Process), warn func(error)) (cluster.Processes, error) {
			return pidprobe.NewWatcher(dead, warn)
		},
	})
	if err != nil {
		_, _ = clients.Close(), peers.Close() // Open may have closed them
		return err
	}
	for err = s.node.Ready(ctx); err != nil; err = s.node.Ready(ctx) {
		if ctx.Err() != nil {
			return err
		}
		time.Sleep(5 * time.Millisecond)
	}
	s.client, err = client.NewClient(client.Config{Dial: s.Dial})
	return err
}

// Addr returns the address of the client port, as host:port.
func (s *Server) Addr() string { return s.addr }

// Client returns the server's client. It ignores the environment and client.toml, so parallel tests
// can each have their own server.
func (s *Server) Client() *client.Client { return s.client }

// Dial connects to the server. It fits client.Config.Dial and client.Options.Dial.
func (s *Server) Dial(ctx context.Context) (net.Conn, error) {
	select {
	case <-s.node.Done():
		return nil, fmt.Errorf("the test's lock server has stopped: %w", client.ErrClosed)
	default:
		return new(net.Dialer).DialContext(ctx, "tcp", s.addr)
	}
}

// Setenv makes [client.Do] and child processes use this server until the test ends. Like t.Setenv,
// it cannot be used in parallel tests.
func (s *Server) Setenv(t testing.TB) {
	t.Setenv(clientconfig.Variable, "off")
	t.Setenv("IPCLOCKER_HOST", s.addr)
	for _, name := range []string{"PORT", "KEY_FILE", "TLS_CERT", "TLS_KEY", "TLS_CA"} {
		t.Setenv("IPCLOCKER_"+name, "")
	}
}

// Break ends all holds of a lock at once, so that a test can see how its code handles a loss.
func (s *Server) Break(name string) error {
	ctx, cancel := context.WithTimeout(context.Background(), stepTime)
	defer cancel()
	res, err := s.node.Submit(ctx, schema.Break{Locks: []string{name}, By: "lockertest", Now: true})
	if err == nil && len(res.Broken) == 0 {
		return fmt.Errorf("cannot break the lock %q: it is not held", name)
	}
	return err
}

// Close closes the server's client, stops the node, and removes its data.
func (s *Server) Close() (err error) {
	s.closed.Do(func() {
		ctx, cancel := context.WithTimeout(context.Background(), stepTime)
		defer cancel()
		if s.client != nil {
			err = s.client.Close()
		}
		if s.node != nil {
			err = errors.Join(err, s.node.Close(ctx))
		}
		err = errors.Join(err, os.RemoveAll(s.dir))
	})
	return err
}
