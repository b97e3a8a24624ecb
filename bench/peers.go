package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/systest/farm"
)

// startTime is how long the servers of a peer may take to become ready.
const startTime = 30 * time.Second

// peer is another product that has locks.
type peer struct {
	name     string
	programs []string // where its server program may be; the first one found is used
	install  string   // the packages that provide it, for an error message
	single   bool     // its servers do not share their locks, so it is measured only as one server
	start    func(d *daemons, program string, addrs []farm.Address) (version string, systems []*system, err error)
}

var (
	etcdPeer      = &peer{name: "etcd", programs: []string{"etcd"}, install: "Debian's etcd-server or conda-forge's etcd", start: startEtcd}
	zooKeeperPeer = &peer{name: "zookeeper", programs: []string{"zkServer.sh", "/usr/share/zookeeper/bin/zkServer.sh"}, install: "Debian's zookeeper", start: startZooKeeper}
	redisPeer     = &peer{name: "redis", programs: []string{"redis-server"}, install: "Debian's or conda-forge's redis-server", single: true, start: startRedis}

	peers = []*peer{etcdPeer, zooKeeperPeer, redisPeer}

	// disklessRedisPeer runs the program of redisPeer with other options. Only --libraries measures it.
	disklessRedisPeer = &peer{name: redisPeer.name, install: redisPeer.install, single: true, start: startDisklessRedis}
)

// find returns the path of the peer's server program.
func (p *peer) find() (path string, err error) {
	for _, program := range p.programs {
		if path, err = exec.LookPath(program); err == nil {
			return path, nil
		}
	}
	return "", fmt.Errorf("cannot find %s: %w; install %s, or give its path with --%s", p.name, err, p.install, p.name)
}

// startPeer starts the servers of another product.
func (o *options) startPeer(d *daemons, p *peer) (version string, addrs []farm.Address, err error) {
	addrs, err = farm.Loopback(o.servers)
	if err != nil {
		return "", nil, err
	}
	version, _, err = p.start(d, o.peers[p.name], addrs)
	if err != nil {
		return "", nil, fmt.Errorf("cannot start %s: %w", p.name, err)
	}
	return version, addrs, nil
}

func clientPorts(addrs []farm.Address) (ports []string) {
	for _, a := range addrs {
		ports = append(ports, a.Client())
	}
	return ports
}

// daemons are the running servers of all peers.
type daemons struct {
	ctx     context.Context // canceled when any server exits, or when this program gets a signal
	stop    context.CancelCauseFunc
	running sync.WaitGroup
	dir     string // temporary directory for the servers' data
}

func newDaemons(ctx context.Context) (*daemons, error) {
	dir, err := os.MkdirTemp("", "versus-")
	if err != nil {
		return nil, err
	}
	d := &daemons{dir: dir}
	d.ctx, d.stop = context.WithCancelCause(ctx)
	return d, nil
}

// run starts a server in the background. The server is killed when d.ctx ends.
func (d *daemons) run(program string, args ...string) error {
	var log bytes.Buffer
	cmd := exec.CommandContext(d.ctx, program, args...)
	cmd.Dir = d.dir
	cmd.Env = append(os.Environ(), "ZOO_LOG_DIR="+d.dir, "JMXDISABLE=true") // for ZooKeeper
	cmd.Stdout, cmd.Stderr = &log, &log
	// Ctrl-C at a terminal must reach only this process, which ends the servers itself.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	if err := cmd.Start(); err != nil {
		return err
	}
	d.running.Go(func() {
		_ = cmd.Wait() // how it ended is in ProcessState
		d.stop(fmt.Errorf("%s has ended, %v: %s", cmd.Path, cmd.ProcessState, reason(log.String())))
	})
	return nil
}

// reason finds the line of a server's output that says why the server has ended. That is the first
// line that mentions an error, or else the last line.
func reason(log string) string {
	lines := strings.Split(strings.TrimSpace(log), "\n")
	i := slices.IndexFunc(lines, func(l string) bool {
		l = strings.ToLower(l)
		return strings.Contains(l, "error") || strings.Contains(l, "exception") || strings.Contains(l, "fatal")
	})
	if i < 0 {
		i = len(lines) - 1
	}
	line, _, _ := strings.Cut(lines[i], `,"stacktrace"`)
	return line
}

// await waits until a server is ready.
func (d *daemons) await(ready func(context.Context) error) error {
	ctx, cancel := context.WithTimeoutCause(d.ctx, startTime, fmt.Errorf("not ready within %v", startTime))
	defer cancel()
	return farm.Await(ctx, "the server", func() error { return ready(ctx) })
}

// close kills the servers and removes their data.
func (d *daemons) close() error {
	d.stop(errors.New("versus ends"))
	d.running.Wait()
	return os.RemoveAll(d.dir)
}
