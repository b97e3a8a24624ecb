package farm

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/lockerd/lockerd/internal/test/testhost"
	"github.com/lockerd/lockerd/internal/test/testwait"
)

// Options say what cluster to run. The zero value is one server.
type Options struct {
	Binary  string // path of lockerd; if empty, the lockerd in the directory of the running program
	Servers int    // 0 means 1
	Agents  int
	// Hosts gives each node a network namespace. The calling program must then run in a new network
	// namespace of its own, in which no interface is up but loopback.
	Hosts bool
	// DefaultAccess leaves out the options that let every host take, break and read locks without a certificate.
	DefaultAccess bool
	// Named gives each node a host name of its own, although all share a kernel. A process is
	// then watched only by the node that has the same host name. Named needs root: see
	// [CanName]. Hosts implies Named.
	Named bool
	// Machines also gives each host a pid namespace and a boot id of its own. It implies Hosts.
	Machines bool
	// Bare is the number of further hosts, which have no node. It needs Machines.
	Bare int
	// Init sets the hosts up with the folders of lockctl init, which gets InitArgs. Each host has its own
	// /etc, and nodes run as the user lockerd. Init implies Machines, and replaces Key and AgentKey.
	// lockctl and lockersh must be beside Binary.
	Init     bool
	InitArgs []string

	Args      []string // further arguments of every node
	AgentArgs []string // further arguments of the agents, after Args
	// Key is the path of a key file for all nodes. If it is empty, they have no key. If
	// AgentKey is set too, the agents use that file.
	Key, AgentKey string
	// Files is the limit on open files of each node. 0 means the limit of this process.
	Files uint64
	// Run is a directory on a tmpfs. Each node with --executors records its freezes in its own
	// subdirectory of Run. If Run is empty, all nodes use the host's default directory.
	Run string
	// Wrap, if not nil, returns a wrapper command for the named node. The node's own command line is
	// appended to the wrapper.
	Wrap func(name string) []string
}

const (
	maxNodes = 9
	startup  = time.Minute           // timeout for a cluster to become ready
	poll     = 10 * time.Millisecond // time between two checks of Await
)

// Farm is a running cluster. Its methods are for one goroutine at a time.
type Farm struct {
	Nodes []*Node          // the servers n1, n2 ..., then the agents a1, a2 ...
	Bare  []*testhost.Host // the hosts without a node: b1, b2 ...

	dir string
	net bridge // empty without Options.Hosts
}

// New starts a cluster and waits until every node is ready to serve.
func New(ctx context.Context, o Options) (*Farm, error) {
	if o.Servers == 0 {
		o.Servers = 1
	}
	if o.Servers < 0 || o.Agents < 0 || o.Servers+o.Agents > maxNodes {
		return nil, fmt.Errorf("a farm has 1 to %d nodes", maxNodes)
	}
	o.Machines = o.Machines || o.Init
	if o.Bare != 0 && !o.Machines {
		return nil, errors.New("hosts without a node need Options.Machines")
	}
	o.Hosts = o.Hosts || o.Machines
	binary, err := findBinary(o.Binary)
	if err != nil {
		return nil, err
	}
	dir, err := os.MkdirTemp("", "lockerd-farm-")
	if err != nil {
		return nil, fmt.Errorf("create a directory for the nodes' data: %w", err)
	}
	f := &Farm{dir: dir}
	if err := f.build(o, binary); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	if o.Machines {
		if err := f.boot(); err != nil {
			return nil, errors.Join(err, f.Close())
		}
	}
	if o.Init {
		err := f.install(ctx, o, binary)
		if err != nil {
			return nil, errors.Join(err, f.Close())
		}
	}
	if err := f.start(ctx); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}

func findBinary(path string) (string, error) {
	if path == "" {
		self, err := os.Executable()
		if err != nil {
			return "", fmt.Errorf("find lockerd: %w", err)
		}
		path = filepath.Join(filepath.Dir(self), "lockerd")
	}
	path, err := filepath.Abs(path)
	if err != nil {
		return "", fmt.Errorf("find lockerd: %w", err)
	}
	if info, err := os.Stat(path); err != nil || info.IsDir() || info.Mode()&0o111 == 0 {
		return "", fmt.Errorf("%s is not an executable file: give the path of lockerd with --lockerd", path)
	}
	return path, nil
}

// build makes the nodes, without starting them.
func (f *Farm) build(o Options, binary string) error {
	all := o.Servers + o.Agents
	var addrs []Address
	var err error
	if o.Hosts {
		if f.net, err = newBridge(all + o.Bare); err != nil {
			return err
		}
		for _, h := range f.net.hosts[:all] {
			addrs = append(addrs, Address{h.IP, 1751})
		}
	} else if addrs, err = Loopback(all); err != nil {
		return err
	}
	var join []string
	for _, a := range addrs[:o.Servers] {
		join = append(join, a.Gossip())
	}
	for i, a := range addrs {
		n := &Node{Address: a, command: []string{binary}, files: o.Files}
		kind := []string{"--bootstrap-expect", fmt.Sprint(o.Servers), "--peer", a.Peer()}
		if i < o.Servers {
			n.Name = fmt.Sprintf("n%d", i+1)
		} else {
			n.Name = fmt.Sprintf("a%d", i+1-o.Servers)
			kind = []string{"--agent"}
		}
		n.dir = filepath.Join(f.dir, n.Name)
		n.log = n.dir + ".log"
		n.args = append([]string{
			"--name", n.Name, "--data-dir", n.dir, "--host", a.Host, "--port", fmt.Sprint(a.Port),
			"--gossip", a.Gossip(), "--http", a.HTTP(), "--admin", n.Admin(),
		}, kind...)
		// With --join, a single server would wait for a cluster instead of forming one.
		if o.Servers > 1 || i >= o.Servers {
			n.args = append(n.args, "--join", strings.Join(join, ","))
		}
		if o.Hosts {
			n.host = f.net.hosts[i]
			n.args = append(n.args, "--advertise", a.Host)
		}
		switch {
		case o.Init:
			n.useInstalled(slices.Contains(o.InitArgs, "--executors"))
		case o.AgentKey != "" && i >= o.Servers:
			n.SetAccess("--key-file", o.AgentKey)
		case o.Key != "":
			n.SetAccess("--key-file", o.Key)
		case o.Hosts:
			n.SetAccess("--insecure")
		}
		if !o.Init && o.Hosts && !o.DefaultAccess {
			n.args = append(n.args, "--plaintext", "any", "--break", "any", "--http-private=false") // o.Args can close them again
		}
		if !o.Init && o.Key != "" {
			n.args = append(n.args, "--limit-agents=false")
		}
		if o.Wrap != nil {
			n.command = append(o.Wrap(n.Name), n.command...)
		}
		if o.Run != "" {
			n.env = append(n.env, "FREEZER_RUN="+filepath.Join(o.Run, n.Name))
		}
		n.named = o.Hosts || o.Named
		n.args = append(n.args, o.Args...)
		if i >= o.Servers {
			n.args = append(n.args, o.AgentArgs...)
		}
		f.Nodes = append(f.Nodes, n)
	}
	return nil
}

// boot starts a machine on each host.
func (f *Farm) boot() error {
	for i, n := range f.Nodes {
		if err := f.net.hosts[i].boot(n.Hostname()); err != nil {
			return err
		}
		n.Machine = f.net.hosts[i].machine
	}
	for i, h := range f.net.hosts[len(f.Nodes):] {
		if err := h.boot(fmt.Sprintf("b%d.test", i+1)); err != nil {
			return err
		}
		f.Bare = append(f.Bare, h.machine)
	}
	return nil
}

func (f *Farm) start(ctx context.Context) error {
	ctx, cancel := context.WithTimeoutCause(ctx, startup, fmt.Errorf("not ready within %v", startup))
	defer cancel()
	for _, n := range f.Nodes {
		if err := n.Start(); err != nil {
			return err
		}
	}
	// Wait for all nodes, not only the running ones. If a node has already ended, the error then
	// shows the last line of its log.
	return f.awaitReady(ctx, f.Nodes)
}

// Close kills all nodes and removes their data and networks.
func (f *Farm) Close() error {
	for _, n := range f.Nodes {
		n.Kill()
	}
	var err error
	if f.net.links != nil {
		err = f.net.close()
	}
	return errors.Join(err, os.RemoveAll(f.dir))
}

// Running lists the nodes whose processes run.
func (f *Farm) Running() []*Node {
	return slices.DeleteFunc(slices.Clone(f.Nodes), func(n *Node) bool { return !n.Running() })
}

// AwaitReady waits until all running nodes can serve, and agree on the leader. Each server's table is
// then up to date.
func (f *Farm) AwaitReady(ctx context.Context) error { return f.awaitReady(ctx, f.Running()) }

func (f *Farm) awaitReady(ctx context.Context, nodes []*Node) error {
	for _, n := range nodes {
		if err := n.AwaitReady(ctx); err != nil {
			return err
		}
	}
	_, err := f.AwaitLeader(ctx)
	return err
}

// AwaitLeader waits until all running nodes agree on a running leader.
func (f *Farm) AwaitLeader(ctx context.Context) (*Node, error) {
	var lead *Node
	err := Await(ctx, "a leader that all nodes know", func() error {
		lead = nil
		for _, n := range f.Running() {
			s, err := n.Status(ctx)
			if err != nil {
				return err
			}
			l := f.named(s.Leader)
			if l == nil || !l.Running() || lead != nil && lead != l {
				return fmt.Errorf("%s says that the leader is %q", n.Name, s.Leader)
			}
			lead = l
		}
		if lead == nil {
			return errors.New("no node runs")
		}
		return nil
	})
	return lead, err
}

func (f *Farm) named(name string) *Node {
	for _, n := range f.Nodes {
		if n.Name == name {
			return n
		}
	}
	return nil
}

// Followers lists the running servers and agents other than the given leader.
func (f *Farm) Followers(lead *Node) []*Node {
	return slices.DeleteFunc(f.Running(), func(n *Node) bool { return n == lead })
}

// Await calls check until it returns nil. If ctx ends first, Await returns an error that contains the
// last error of check. The parameter what names the awaited condition in that error.
func Await(ctx context.Context, what string, check func() error) error {
	return testwait.Poll(ctx, poll, what, check)
}
