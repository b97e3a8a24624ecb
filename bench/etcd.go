package main

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strings"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.uber.org/zap"

	"github.com/lockerd/lockerd/systest/farm"
)

// etcd is a client of an etcd cluster. The members run with default options.
type etcd struct {
	// All lockers share one connection to each member. More connections (4 or 16) were slower in a
	// measurement with 256 lockers.
	*clientv3.Client
}

func startEtcd(d *daemons, program string, addrs []farm.Address) (version string, systems []*system, err error) {
	var cluster, endpoints []string
	for i, a := range addrs {
		cluster = append(cluster, fmt.Sprintf("n%d=http://%s", i, a.Peer()))
		endpoints = append(endpoints, "http://"+a.Client())
	}
	for i, a := range addrs {
		name, peers := fmt.Sprint("n", i), "http://"+a.Peer()
		if err := d.run(program, "--name", name, "--data-dir", filepath.Join(d.dir, "etcd", name),
			"--listen-client-urls", endpoints[i], "--advertise-client-urls", endpoints[i],
			"--listen-peer-urls", peers, "--initial-advertise-peer-urls", peers,
			"--initial-cluster", strings.Join(cluster, ","), "--logger", "zap", "--log-level", "error"); err != nil {
			return "", nil, err
		}
	}
	c, err := clientv3.New(clientv3.Config{Context: d.ctx, Endpoints: endpoints, Logger: zap.NewNop()})
	if err != nil {
		return "", nil, err
	}
	e := &etcd{c}
	err = d.await(func(ctx context.Context) error {
		for _, at := range endpoints {
			s, err := e.Status(ctx, at)
			if err != nil {
				return err
			}
			if s.Leader == 0 {
				return fmt.Errorf("%s knows no leader", at)
			}
			version = "etcd " + s.Version
		}
		return nil
	})
	return version, []*system{
		{name: "etcd Mutex", queues: true, connect: withLockers(e.mutex)},
		{name: "etcd Txn", connect: withLockers(e.txn)},
	}, err
}

// mutex makes a client of etcd's own lock, which has a queue.
func (e *etcd) mutex(_ context.Context, _ int, lock string) (locker, error) {
	s, err := concurrency.NewSession(e.Client)
	if err != nil {
		return nil, err
	}
	return concurrency.NewMutex(s, lock), nil
}

// txn is a client of the fastest lock in etcd: a key that exists while the lock is held. This
// lock has no queue.
type txn struct {
	*concurrency.Session
	key string
}

func (e *etcd) txn(_ context.Context, _ int, lock string) (locker, error) {
	s, err := concurrency.NewSession(e.Client)
	return &txn{s, "txn/" + lock}, err
}

func (t *txn) Lock(ctx context.Context) error {
	r, err := t.Client().Txn(ctx).
		If(clientv3.Compare(clientv3.CreateRevision(t.key), "=", 0)).
		Then(clientv3.OpPut(t.key, "", clientv3.WithLease(t.Lease()))).Commit()
	if err == nil && !r.Succeeded {
		err = errors.New("another client has the lock")
	}
	return err
}

// Unlock deletes the key. This is safe here, because each client has its own lock. If clients
// competed for a lock, Unlock would first have to compare the key's revision: the lease may
// have ended, and the key may belong to another client.
func (t *txn) Unlock(ctx context.Context) error {
	_, err := t.Client().Delete(ctx, t.key)
	return err
}
