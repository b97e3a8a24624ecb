package main

import (
	"crypto/rand"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"syscall"

	"github.com/hashicorp/go-hclog"

	"github.com/lockerd/lockerd/cluster"
	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/internal/host/sockowner"
	"github.com/lockerd/lockerd/transport"
)

// adminPort is the admin socket. It records which processes are connected, because a process
// that orders a freeze must not be frozen itself.
type adminPort struct {
	net.Listener
	mu    sync.Mutex
	peers map[net.Conn]int // the pid of the process at the other end, or 0
}

func newAdminPort(ln net.Listener) *adminPort {
	return &adminPort{Listener: ln, peers: map[net.Conn]int{}}
}

// listenAdmin opens the admin socket, or returns nil if the user has given --admin off. If the user
// has given no --admin and there is no default path, listenAdmin opens an abstract socket. o.admin is
// off in both cases, so o.set tells them apart.
func (o *options) listenAdmin(log hclog.Logger) (*adminPort, error) {
	given := o.set["admin"]
	if o.admin == off && given != "" {
		return nil, nil
	}
	if o.admin == off {
		return abstractAdmin(log)
	}
	var err error
	if given == "" {
		err = os.MkdirAll(filepath.Dir(o.admin), 0o755)
	}
	var ln net.Listener
	if err == nil {
		ln, err = cluster.ListenAdmin(o.admin)
	}
	switch {
	case err == nil:
		return newAdminPort(ln), nil
	case given == "":
		log.Warn("cannot open the default admin socket, so lockctl freeze does not find this node: give another path with --admin, or --admin off", "error", err)
		return abstractAdmin(log)
	case errors.Is(err, syscall.EINVAL):
		return nil, fmt.Errorf("%w (the path of a socket can have at most 107 bytes)", err)
	}
	return nil, fmt.Errorf("%w (set by %s; off means no admin socket)", err, given)
}

// abstractAdmin opens an abstract admin socket, which has no file (unix(7)). It is the fallback if
// there is no default path, or if that path cannot be used. Without any admin socket, an
// administrator would need a key. lockctl learns the socket's name from the node's status.
func abstractAdmin(log hclog.Logger) (*adminPort, error) {
	if !sockowner.KnowsPeers() {
		log.Warn("this node has no admin socket: give a path with --admin", "error", sockowner.ErrNoPeers)
		return nil, nil
	}
	ln, err := net.Listen("unix", "@lockerd-admin-"+rand.Text())
	if err != nil {
		return nil, fmt.Errorf("open the admin socket: %w (give a path with --admin, or --admin off)", err)
	}
	return newAdminPort(onlyAdmins{ln}), nil
}

// onlyAdmins accepts only root and the user that lockerd runs as. An abstract socket has no file
// permissions, so without this check any process could connect. That process would then escape
// freezes, because connected processes are not frozen.
type onlyAdmins struct{ net.Listener }

func (l onlyAdmins) Accept() (net.Conn, error) {
	for {
		c, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}
		if cred, err := transport.PeerCredentials(c.(*net.UnixConn)); err == nil && (cred.Uid == 0 || int(cred.Uid) == os.Getuid()) {
			return c, nil
		}
		_ = c.Close() // if it fails, the connection has ended
	}
}

// notePeer is a hook for http.Server.ConnState. It records which processes are connected.
func (a *adminPort) notePeer(c net.Conn, state http.ConnState) {
	u, ok := c.(*net.UnixConn)
	if !ok {
		return
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	switch state {
	case http.StateNew:
		if cred, err := transport.PeerCredentials(u); err == nil {
			a.peers[c] = int(cred.Pid)
		}
	case http.StateClosed, http.StateHijacked:
		delete(a.peers, c)
	}
}

// connected returns the connected processes and their descendants, for example lockctl and its
// command. These must not be frozen.
func (a *adminPort) connected() []int {
	if a == nil {
		return nil
	}
	a.mu.Lock()
	all := slices.Collect(maps.Values(a.peers))
	a.mu.Unlock()
	table, _ := procfs.Table()
	return withDescendants(all, table)
}

// withDescendants returns the given processes and all their descendants, each once.
func withDescendants(pids []int, table []procfs.Stat) []int {
	pids = slices.DeleteFunc(pids, func(pid int) bool { return pid == 0 }) // 0: the pid is not known
	for _, s := range procfs.Descendants(table, pids...) {
		pids = append(pids, int(s.PID))
	}
	slices.Sort(pids)
	return slices.Compact(pids)
}
