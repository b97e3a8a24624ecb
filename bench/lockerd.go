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

// lockerd is a lockerd cluster under test. Its clients use autounlock, so a lock ends when its
// client dies. In etcd, a lease has the same effect.
type lockerd struct {
	*farm.Farm
	name                 string
	program              string // path of lockerd; empty for the one beside this program
	serverKey, clientKey string // paths of key files; empty for a cluster without keys
}

// baselineName is the name of the system that --baseline adds.
const baselineName = "baseline"

// withKeys writes new keys into dir, for a cluster that is not started yet.
func withKeys(program, dir string) (*lockerd, error) {
	l := &lockerd{name: "lockerd keys", program: program, serverKey: filepath.Join(dir, "server.key"), clientKey: filepath.Join(dir, "client.key")}
	server := keys.New()
	lower, err := server.For(keys.Client)
	if err != nil {
		return nil, err
	}
	return l, errors.Join(os.WriteFile(l.serverKey, []byte(server.Line()), 0o600), os.WriteFile(l.clientKey, []byte(lower.Line()), 0o600))
}

// client makes a locker that uses the Go library, package client.
func (l lockerd) client(_ context.Context, i int, lock string) (locker, error) {
	var hosts []string
	for j := range l.Nodes {
		hosts = append(hosts, l.Nodes[(i+j)%len(l.Nodes)].Client())
	}
	return client.New(client.Options{Hosts: hosts, Locks: []string{lock}, User: fmt.Sprint("client-", i), Autounlock: true, KeyFile: l.clientKey})
}

// waiting counts the clients that wait for sharedLock. It uses the cluster's total number of
// waiters, because no other lock has waiters.
func (l lockerd) waiting(ctx context.Context) (int, error) {
	s, err := l.Nodes[0].Status(ctx)
	if err != nil {
		return 0, err
	}
	return s.Counts.Waits, nil
}

// line makes the client that lockbench uses, but with autounlock.
func (l lockerd) line(ctx context.Context, i int, lock string) (locker, error) {
	o := loadgen.NewOwner(fmt.Sprint("line-", i), lock)
	for _, q := range []*transport.Request{&o.Take, &o.Release} {
		q.Autounlock, q.Host, q.PID = true, client.FQDN(), int32(os.Getpid())
	}
	c, err := loadgen.DialerFor(i, 1, loadgen.Port{Addr: l.Nodes[i%len(l.Nodes)].Client()}).Connect(ctx)
	return loadgen.Line{Conn: c, Owner: o}, err
}
