package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/internal/keys"
	"github.com/lockerd/lockerd/systest/farm"
	"github.com/lockerd/lockerd/transport"
)

// lockerd is a lockerd cluster under test. Its clients use autounlock, so a lock ends when its
// client dies. In etcd, a lease has the same effect.
type lockerd struct {
	*farm.Farm
	name                 string
	serverKey, clientKey string // paths of key files; empty for a cluster without keys
}

// withKeys writes new keys into dir, for a cluster that is not started yet.
func withKeys(dir string) (*lockerd, error) {
	l := &lockerd{name: "lockerd keys", serverKey: filepath.Join(dir, "server.key"), clientKey: filepath.Join(dir, "client.key")}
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

// line is a client of the plain line protocol, on a connection of its own.
type line struct {
	conn    net.Conn
	in      *transport.ReplyReader
	request transport.Request
}

func (l lockerd) line(ctx context.Context, i int, lock string) (locker, error) {
	c, err := new(net.Dialer).DialContext(ctx, "tcp", l.Nodes[i%len(l.Nodes)].Client())
	return &line{c, transport.NewReplyReader(c), transport.Request{
		Proto: 1, User: fmt.Sprint("line-", i), Locks: []string{lock}, Block: true,
		Autounlock: true, Host: client.FQDN(), PID: int32(os.Getpid()),
	}}, err
}

func (l *line) Lock(ctx context.Context) error   { return l.ask(ctx, transport.VerbLock) }
func (l *line) Unlock(ctx context.Context) error { return l.ask(ctx, transport.VerbUnlock) }

func (l *line) ask(ctx context.Context, v transport.Verb) error {
	defer context.AfterFunc(ctx, func() { _ = l.conn.Close() })()
	l.request.Verb = v
	if _, err := l.conn.Write(l.request.AppendAgain(nil)); err != nil {
		return err
	}
	for {
		r, err := l.in.Next()
		switch {
		case err != nil:
			return err
		case r.Kind == transport.ReplyMoved:
			return errors.New("the server is stopping")
		case r.Kind != transport.ReplyStatus:
		case r.Status.Fault != nil:
			return r.Status.Fault
		case r.Status.Locked != (v == transport.VerbLock):
			return fmt.Errorf("wrong answer to %v: %+v", v, r.Status)
		default:
			return nil
		}
	}
}
