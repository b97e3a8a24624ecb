// Package testnode is the private node of one test. Package lockertest runs it in the test's own process, and
// lockerd --test-node runs it for the tests of other languages.
//
// Its names may change with each release.
package testnode

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/cluster"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/product"
	"github.com/lockerd/lockerd/internal/settings/clientconfig"
)

// stepTime limits the node's start, its end, and each request of this package.
const stepTime = time.Minute

// Node is a cluster of one node, which listens on loopback, and keeps its data in a temporary directory.
type Node struct {
	addr, dir string
	node      *cluster.Node
}

// Start returns a node that is ready. The caller must close it.
func Start() (*Node, error) {
	n := new(Node)
	err := n.start()
	if err != nil {
		return nil, errors.Join(fmt.Errorf("start a lock server: %w", err), n.Close())
	}
	return n, nil
}

func (n *Node) start() (err error) {
	n.dir, err = os.MkdirTemp("", "lockertest")
	if err != nil {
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
	n.addr = clients.Addr().String()
	ctx, cancel := context.WithTimeout(context.Background(), stepTime)
	defer cancel()
	n.node, err = cluster.Open(ctx, cluster.Config{
		Name: "lockertest", Version: product.Version, Host: client.FQDN(), DataDir: n.dir, LogStore: cluster.LogStoreBolt,
		Access:  cluster.Access{Break: "any"}, // a test plays all users
		Clients: []net.Listener{clients}, PeerListener: peers, PidstatPort: -1, Logger: hclog.NewNullLogger(),
		Processes: cluster.OpenKernel,
	})
	if err != nil {
		_, _ = clients.Close(), peers.Close() // Open may have closed them
		return err
	}
	for err = n.node.Ready(ctx); err != nil; err = n.node.Ready(ctx) {
		if ctx.Err() != nil {
			return err
		}
		time.Sleep(5 * time.Millisecond)
	}
	return nil
}

// Addr returns the address of the client port, as host:port.
func (n *Node) Addr() string { return n.addr }

// Done returns a channel that is closed when the node has stopped.
func (n *Node) Done() <-chan struct{} { return n.node.Done() }

// Environ returns the entries NAME=VALUE that make a client use this node, whatever the host's settings are.
func (n *Node) Environ() []string {
	return []string{
		"IPCLOCKER_HOST=" + n.addr, clientconfig.Variable + "=off",
		"IPCLOCKER_PORT=", "IPCLOCKER_KEY_FILE=", "IPCLOCKER_TLS_CERT=", "IPCLOCKER_TLS_KEY=", "IPCLOCKER_TLS_CA=",
		"LOCKERD_HTTP=127.0.0.1:0", "LOCKERD_ADMIN=/dev/null/admin.sock", // unusable on purpose: lockctl would otherwise use the host's own node
	}
}

// Break ends all holds of a lock at once.
func (n *Node) Break(name string) error {
	ctx, cancel := context.WithTimeout(context.Background(), stepTime)
	defer cancel()
	res, err := n.node.Submit(ctx, schema.Break{Locks: []string{name}, By: "lockertest", Now: true})
	if err == nil && len(res.Broken) == 0 {
		return fmt.Errorf("cannot break the lock %q: it is not held", name)
	}
	return err
}

// AwaitUnused waits until no lock is held or wanted, or until ctx ends.
func (n *Node) AwaitUnused(ctx context.Context) {
	for ctx.Err() == nil {
		s, err := n.node.Report(ctx, false)
		if err != nil || s.Counts.Holds+s.Counts.Waits == 0 {
			return
		}
		time.Sleep(5 * time.Millisecond)
	}
}

// Close stops the node, and removes its data.
func (n *Node) Close() (err error) {
	ctx, cancel := context.WithTimeout(context.Background(), stepTime)
	defer cancel()
	if n.node != nil {
		err = n.node.Close(ctx)
	}
	return errors.Join(err, os.RemoveAll(n.dir))
}
