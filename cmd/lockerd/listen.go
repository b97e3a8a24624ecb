package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"syscall"

	"github.com/hashicorp/go-hclog"

	"github.com/lockerd/lockerd/cluster"
	"github.com/lockerd/lockerd/pidprobe"
	"github.com/lockerd/lockerd/transport"
)

// listeners contains the open ports of a node. They are opened first, so that lockerd fails at once if
// a port is in use.
type listeners struct {
	client, peer, http net.Listener // peer is nil on an agent; http is nil if turned off
	socket             net.Listener // nil without --socket
	moved              net.Listener // nil unless the node restarts jobs: see listenForMoved
	pidstat            *net.UDPConn // nil if the node answers no pidstat questions: see listenPidstat
	pidstatPort        uint16       // the UDP port for pidstat questions, here and on other hosts; 0 if turned off
	admin              *adminPort   // nil if turned off
}

func (o *options) listen(ctx context.Context, log hclog.Logger) (l listeners, err error) {
	if o.local {
		return o.localListeners(), nil
	}
	defer func() {
		if err != nil {
			l.close()
		}
	}()
	if o.path != "" {
		l.client, err = listenUnix(ctx, "--path", o.path)
	} else {
		var port int
		if port, err = o.clientPort(ctx); err == nil {
			l.client, err = listenTCP(ctx, "--port", net.JoinHostPort(o.host, strconv.Itoa(port)))
		}
	}
	if err == nil && o.hasSocket() {
		l.socket, err = listenSocket(ctx, o.access.Socket)
	}
	if err == nil && !o.agent {
		l.peer, err = listenTCP(ctx, "--peer", o.peer)
	}
	if err == nil && o.http != off {
		l.http, err = listenTCP(ctx, "--http", o.http)
	}
	if err == nil {
		l.pidstatPort, err = o.pidstatPort(ctx)
	}
	if err == nil && l.pidstatPort != 0 {
		l.pidstat, err = o.listenPidstat(ctx, l.pidstatPort, pidprobe.Here(), log)
	}
	if err == nil {
		l.admin, err = o.listenAdmin(log)
	}
	if err == nil {
		l.moved = o.listenForMoved(log)
	}
	return l, err
}

// close closes all listeners. Some may already be closed.
func (l *listeners) close() {
	for _, ln := range []net.Listener{l.client, l.socket, l.moved, l.peer, l.http} {
		if ln != nil {
			ln.Close()
		}
	}
	if l.pidstat != nil {
		l.pidstat.Close()
	}
	if l.admin != nil {
		l.admin.Close()
	}
}

func (l *listeners) adminAddress() string {
	if l.admin == nil {
		return off
	}
	return address(l.admin)
}

func listenTCP(ctx context.Context, flag, addr string) (net.Listener, error) {
	ln, err := transport.Listen(ctx, addr, nil)
	switch {
	case errors.Is(err, syscall.EADDRINUSE):
		return nil, fmt.Errorf("%w (is another lockerd running? if so, give another port with %s)", err, flag)
	case errors.Is(err, syscall.EADDRNOTAVAIL):
		if flag == "--port" {
			flag = "--host"
		}
		return nil, fmt.Errorf("%w (give an address of this host with %s)", err, flag)
	case errors.Is(err, syscall.EACCES):
		return nil, fmt.Errorf("%w (only root can use ports below 1024: give another one with %s)", err, flag)
	}
	return ln, err
}

// listenUnix opens a UNIX socket for clients. All users of this host can connect to it, as to a
// TCP port.
func listenUnix(ctx context.Context, flag, path string) (net.Listener, error) {
	ln, err := cluster.ListenClient(ctx, "unix", path)
	if errors.Is(err, syscall.EINVAL) {
		return nil, fmt.Errorf("%w (the path of a socket can have at most 107 bytes)", err)
	}
	if err != nil {
		return nil, fmt.Errorf("%w (give another path with %s)", err, flag)
	}
	if err := os.Chmod(path, 0o777); err != nil {
		ln.Close()
		return nil, fmt.Errorf("open the client socket: %w", err)
	}
	return ln, nil
}

func (o *options) hasSocket() bool { return o.access.Socket != "" && o.access.Socket != off }

// listenSocket opens the socket of --socket. Its clients cannot check the node by a key, so no other
// user may be able to put a socket there while the node is down.
func listenSocket(ctx context.Context, path string) (net.Listener, error) {
	dir := filepath.Dir(path)
	err := os.MkdirAll(dir, 0o755)
	if err != nil {
		return nil, fmt.Errorf("--socket: %w (create the directory for the user that lockerd runs as)", err)
	}
	info, err := os.Stat(dir)
	if err == nil && othersCanWrite(info) {
		return nil, usagef("--socket: other users can write to %s, and could pose as this node: choose another directory", dir)
	}
	return listenUnix(ctx, "--socket", path)
}

func othersCanWrite(dir os.FileInfo) bool { return dir.Mode()&0o022 != 0 }
