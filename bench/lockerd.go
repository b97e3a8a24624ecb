package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/internal/conn/keys"
	"github.com/lockerd/lockerd/internal/test/loadgen"
	"github.com/lockerd/lockerd/systest/farm"
	"github.com/lockerd/lockerd/transport"
)

// The names of the lockerd clusters.
const (
	usualName    = "lockerd"
	baselineName = "baseline"
	keylessName  = "lockerd keyless"
)

// lockerd is a lockerd cluster under test, with one agent. A lock ends when its client dies. In etcd, a lease has
// the same effect.
type lockerd struct {
	*farm.Farm
	name    string
	program string // path of lockerd; empty for the one beside this program

	servers   []string // their client ports
	socket    string   // of the agent
	clientKey string   // path of a key file; empty for keylessName
}

// start starts the nodes, as lockctl init would set them up. They keep their socket and keys below dir.
func (l *lockerd) start(ctx context.Context, dir string, servers int) error {
	dir, err := os.MkdirTemp(dir, "")
	if err != nil {
		return err
	}
	l.socket = filepath.Join(dir, "agent.sock")
	o := farm.Options{Binary: l.program, Servers: servers, Agents: 1, AgentArgs: []string{"--socket", l.socket}}
	if l.name != keylessName {
		o.DefaultAccess = true
		o.Key, o.AgentKey, l.clientKey = filepath.Join(dir, "server.key"), filepath.Join(dir, "agent.key"), filepath.Join(dir, "client.key")
		server := keys.New()
		err = errors.Join(writeKey(o.Key, server, keys.Server), writeKey(o.AgentKey, server, keys.Agent), writeKey(l.clientKey, server, keys.Client))
	}
	if err == nil {
		l.Farm, err = farm.New(ctx, o)
	}
	if err != nil {
		return fmt.Errorf("cannot start %s: %w", l.name, err)
	}
	for _, n := range l.Nodes[:servers] {
		l.servers = append(l.servers, n.Client())
	}
	return nil
}

// withCluster starts l, and calls work, which may start peers. It then removes all servers.
func (o *options) withCluster(ctx context.Context, l *lockerd, work func(*daemons) error) (err error) {
	d, err := newDaemons(ctx)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, d.close()) }()
	err = l.start(ctx, d.dir, o.servers)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, l.Close()) }()
	err = work(d)
	if d.ctx.Err() != nil {
		return context.Cause(d.ctx) // a signal has arrived, or a peer's server has exited
	}
	return err
}

func writeKey(path string, server keys.Key, role keys.Role) error {
	key, err := server.For(role)
	if err != nil {
		return err
	}
	return os.WriteFile(path, []byte(key.Line()), 0o600)
}

// system returns the Go library beside the agent. All its clients share one Client, as the goroutines of a program do.
func (l *lockerd) system() (*system, error) {
	c, err := client.NewClient(client.Config{Hosts: append([]string{l.socket}, l.servers...), KeyFile: l.clientKey})
	connect := func(_ context.Context, _ int, lock string) (pair, error) {
		return func(ctx context.Context, work func()) error {
			return c.Do(ctx, lock, func(context.Context, *client.Hold) error {
				work()
				return nil
			})
		}, nil
	}
	return &system{name: l.name, ours: l.name != baselineName, queues: true, connect: connect}, err
}

// line makes the client that lockbench uses, but with autounlock.
func (l *lockerd) line(ctx context.Context, i int, lock string) (locker, error) {
	o := loadgen.NewOwner(fmt.Sprint("line-", i), lock)
	for _, q := range []*transport.Request{&o.Take, &o.Release} {
		q.Autounlock, q.Host, q.PID = true, client.FQDN(), int32(os.Getpid())
	}
	c, err := loadgen.DialerFor(i, 1, loadgen.Port{Addr: l.servers[i%len(l.servers)]}).Connect(ctx)
	return loadgen.Line{Conn: c, Owner: o}, err
}
