package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/go-zookeeper/zk"

	"github.com/lockerd/lockerd/systest/farm"
)

// zooKeeper is an ensemble of servers. Their configuration turns off ZooKeeper's AdminServer, and the
// limit on connections.
type zooKeeper struct{ servers []string }

func startZooKeeper(d *daemons, program string, addrs []farm.Address) (version string, systems []*system, err error) {
	var z zooKeeper
	quorum := ""
	for i, a := range addrs {
		z.servers = append(z.servers, a.Client())
		if len(addrs) > 1 {
			_, elections, _ := net.SplitHostPort(a.Gossip())
			quorum += fmt.Sprintf("server.%d=%s:%s\n", i+1, a.Peer(), elections)
		}
	}
	for i, a := range addrs {
		dir := filepath.Join(d.dir, "zookeeper", fmt.Sprint(i+1))
		config := filepath.Join(dir, "zoo.cfg")
		// maxClientCnxns=0 removes the default limit of 60 connections from one address.
		text := fmt.Sprintf("tickTime=2000\ninitLimit=10\nsyncLimit=5\nmaxClientCnxns=0\nadmin.enableServer=false\ndataDir=%s\nclientPortAddress=%s\nclientPort=%d\n%s",
			dir, a.Host, a.Port, quorum)
		err := errors.Join(os.MkdirAll(dir, 0o700), os.WriteFile(config, []byte(text), 0o600),
			os.WriteFile(filepath.Join(dir, "myid"), fmt.Append(nil, i+1), 0o600))
		if err == nil {
			err = d.run(program, "start-foreground", config)
		}
		if err != nil {
			return "", nil, err
		}
	}
	err = d.await(func(ctx context.Context) error {
		for _, at := range z.servers {
			if version, err = serves(ctx, at); err != nil {
				return err
			}
		}
		return nil
	})
	return version, []*system{{name: "ZooKeeper", queues: true, language: "Java", connect: withLockers(z.lock)}}, err
}

// serves returns the version of a server, or an error if the server is not ready for clients yet.
func serves(ctx context.Context, at string) (version string, err error) {
	c, err := new(net.Dialer).DialContext(ctx, "tcp", at)
	if err != nil {
		return "", err
	}
	defer c.Close()
	_ = c.SetDeadline(time.Now().Add(time.Second))
	if _, err := io.WriteString(c, "srvr"); err != nil {
		return "", err
	}
	answer, err := io.ReadAll(c)
	if _, text, ok := strings.Cut(string(answer), "Zookeeper version: "); ok && strings.Contains(text, "\nMode: ") {
		return "ZooKeeper " + text[:strings.IndexAny(text+"-", "-,")], nil
	}
	return "", errors.Join(err, fmt.Errorf("%s answers %q", at, answer))
}

// connect opens a session, which has a connection of its own.
func (z zooKeeper) connect(ctx context.Context) (*zk.Conn, error) {
	c, events, err := zk.Connect(z.servers, 10*time.Second, zk.WithLogger(quiet{}))
	if err != nil {
		return nil, err
	}
	for {
		select {
		case e := <-events:
			if e.State == zk.StateHasSession {
				return c, nil
			}
		case <-ctx.Done():
			c.Close()
			return nil, context.Cause(ctx)
		}
	}
}

type quiet struct{}

func (quiet) Printf(string, ...any) {}

// zkLock is a client of ZooKeeper's usual lock, which has a queue.
type zkLock struct {
	conn *zk.Conn
	lock *zk.Lock
}

func (z zooKeeper) lock(ctx context.Context, _ int, lock string) (locker, error) {
	c, err := z.connect(ctx)
	if err != nil {
		return nil, err
	}
	return zkLock{c, zk.NewLock(c, "/"+lock, zk.WorldACL(zk.PermAll))}, nil
}

func (l zkLock) Lock(ctx context.Context) error {
	defer context.AfterFunc(ctx, l.conn.Close)()
	return l.lock.Lock()
}

func (l zkLock) Unlock(ctx context.Context) error {
	defer context.AfterFunc(ctx, l.conn.Close)()
	return l.lock.Unlock()
}
