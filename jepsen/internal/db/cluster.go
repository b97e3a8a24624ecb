package db

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/lockerd/lockerd/internal/conn/keys"
	"github.com/lockerd/lockerd/internal/test/testhost"
	"github.com/lockerd/lockerd/internal/test/testwait"
	"github.com/lockerd/lockerd/jepsen/disk"
	"github.com/lockerd/lockerd/jepsen/internal/netns"
	"github.com/lockerd/lockerd/jepsen/internal/proc"
)

// PidstatPort is the UDP port of pidstatd.
const PidstatPort = "1752"

// These are the default ports of lockerd.
const (
	clientPort = "1751"
	peerPort   = "1753"
	gossipPort = "1754"
	httpPort   = "1755"
)

// otherPeerPort is the peer port of a server that has moved.
const otherPeerPort = "1763"

// Options describe the cluster to run.
type Options struct {
	Binary string
	Nodes  int
	Disks  string // directory in a tmpfs, for mount points and sockets
	Logs   string // directory for the output of the nodes

	// Pidstatd is the path of the pidstatd program. If it is set, the cluster gets one more host,
	// which runs pidstatd and no node; see Far.
	Pidstatd string

	// JobHosts adds hosts for real jobs; see JobHost.
	JobHosts bool

	// PowerOffAfter gives the servers a power switch for the job hosts, and is their --power-off-after.
	PowerOffAfter time.Duration

	// Replace gives three or more servers the shortest --replace-after.
	Replace bool

	// Volumes gives each node executors, and a second file system that they can freeze.
	Volumes bool

	// Lockctl is the path of the lockctl program, whose command init writes the keys and the
	// configuration. If it is empty, the cluster has open access: no keys, and everybody may break locks.
	Lockctl string
	// IPCLocker gives lockctl init the option --ipc-locker, which admits clients without a key.
	IPCLocker bool

	// DialAdmin connects to an admin socket. If it is nil, this process connects directly.
	DialAdmin func(socket string) (net.Conn, error)
}

// Cluster is a running cluster.
type Cluster struct {
	Nodes []*Node
	Far   *Far // the host without a node; nil if there is none

	JobHosts []*JobHost

	ClientKey string // path of the key file for clients; empty if the nodes have no key

	net     *netns.Network
	data    string
	folders initFolders
	admin   *keys.Credentials // of the observer; nil if the nodes have no key

	powerSwitch string // path of the mock, or empty
}

// Far is a host that runs pidstatd but no node, like a client host of IPC::Locker.
type Far struct {
	*proc.Proc
	Host *netns.Host
}

// Start starts pidstatd on its host.
func (f *Far) Start() error { return f.Proc.Start(f.Host.Within) }

func newFar(w *netns.Network, o Options) (*Far, error) {
	h, err := w.Far()
	if err != nil {
		return nil, err
	}
	f := &Far{
		Proc: &proc.Proc{
			Name: "pidstatd", Path: o.Pidstatd, Args: []string{"--nofork", "--host", h.IP, "--port", PidstatPort},
			// The check for panics and data races reads only logs whose names begin with "lockerd-".
			Log: filepath.Join(o.Logs, "lockerd-pidstatd.log"),
		},
		Host: h,
	}
	return f, f.Start()
}

// Node is one lockerd process with its host and its disk.
type Node struct {
	*proc.Proc
	Host *netns.Host
	Disk *disk.Disk

	machine *testhost.Host // nil if the node shares our pid namespace

	web, socket endpoint // its HTTP port, and its admin socket
	probes      endpoint // its HTTP port without a key, for health probes and metrics

	Volume *disk.Disk // file system that may be frozen; nil = none
	admin  string

	clock string // file that controls its clock
	moved bool   // it uses otherPeerPort
}

// Client returns the address of the node's client port.
func (n *Node) Client() string { return net.JoinHostPort(n.Host.IP, clientPort) }

// Peer returns the address of the node's peer port, by which the other nodes know it.
func (n *Node) Peer() string {
	if n.moved {
		return net.JoinHostPort(n.Host.IP, otherPeerPort)
	}
	return net.JoinHostPort(n.Host.IP, peerPort)
}

// MovePeerPort gives a node that is down another peer address.
func (n *Node) MovePeerPort() {
	n.moved = !n.moved
	n.Args[slices.Index(n.Args, "--peer")+1] = n.Peer()
}

// SetClock sets the rate of the node's monotonic clock and the offset of its wall clock. The
// node must be built with an adjustable clock.
func (n *Node) SetClock(rate float64, offset time.Duration) error {
	// Replace the file atomically, since the node may read it at any moment.
	next := n.clock + ".next"
	if err := os.WriteFile(next, []byte(fmt.Sprintf("%g %v\n", rate, offset)), 0o600); err != nil {
		return fmt.Errorf("set the clock of %s: %w", n.Name, err)
	}
	return os.Rename(next, n.clock)
}

// Clock is a reading of a node's clocks (Own, OwnW) and of the machine's real clocks (Machine,
// MachineW), taken at the same moment.
type Clock struct {
	Machine, Own   time.Duration // the monotonic clocks
	MachineW, OwnW time.Duration // the wall clocks, since 1970
	Began          time.Duration // the machine's monotonic clock when the node's process started
}

// Offset returns how far the node's wall clock is ahead.
func (c Clock) Offset() time.Duration { return c.OwnW - c.MachineW }

// Rate returns how fast the node's monotonic clock ran between since and c, relative to the
// machine's clock. Both readings must come from the same process.
func (c Clock) Rate(since Clock) float64 {
	return float64(c.Own-since.Own) / float64(c.Machine-since.Machine)
}

// Clock reads the node's clocks. It returns an error if the node was built without an
// adjustable clock.
func (n *Node) Clock() (c Clock, err error) {
	b, err := os.ReadFile(n.clock + ".is")
	if err == nil {
		_, err = fmt.Sscan(string(b), &c.Machine, &c.Own, &c.MachineW, &c.OwnW, &c.Began)
	}
	if err != nil {
		return c, fmt.Errorf("read the clock of %s: %w", n.Name, err)
	}
	return c, nil
}

// Start starts the node on its host.
func (n *Node) Start() error { return n.Proc.Start(n.within) }

// StartExcused is like Start, for a node that may end by itself.
func (n *Node) StartExcused() error { return n.Proc.StartExcused(n.within) }

func (n *Node) within(f func() error) error {
	if n.machine != nil {
		return n.machine.Within(f)
	}
	return n.Host.Within(f)
}

// New creates hosts, disks and nodes, and starts the nodes.
func New(o Options) (*Cluster, error) {
	w, err := netns.New(o.Nodes)
	if err != nil {
		return nil, err
	}
	c := &Cluster{net: w, data: o.data()}
	var servers, join []string
	for _, h := range w.Hosts() {
		servers, join = append(servers, h.IP), append(join, net.JoinHostPort(h.IP, gossipPort))
	}
	c.folders, err = o.runInit(servers)
	if err == nil {
		c.admin, err = c.folders.administrator()
	}
	if err != nil {
		return nil, errors.Join(err, c.Close())
	}
	c.ClientKey = c.folders.key(keys.Client)
	switchArgs, err := c.addSwitch(o)
	if err != nil {
		return nil, errors.Join(err, c.Close())
	}
	for i, h := range w.Hosts() {
		name := fmt.Sprintf("n%d", i+1)
		d, err := disk.New(o.Disks, name)
		if err != nil {
			return nil, errors.Join(err, c.Close())
		}
		admin := filepath.Join(o.Disks, name+".admin")
		args := []string{
			"--name", name, "--data-dir", filepath.Join(d.Dir, "data"), "--host", h.IP, "--port", clientPort,
			"--peer", net.JoinHostPort(h.IP, peerPort), "--gossip", net.JoinHostPort(h.IP, gossipPort),
			"--http", net.JoinHostPort(h.IP, httpPort), "--advertise", h.IP, "--admin", admin,
			"--socket", filepath.Join(o.Disks, name+".sock"), // the servers share /run with this machine
		}
		args = slices.Concat(args, c.folders.nodeArgs(keys.Server), switchArgs)
		if o.Nodes > 1 {
			args = append(args, "--bootstrap-expect", fmt.Sprint(o.Nodes), "--join", strings.Join(join, ","))
		}
		if o.Replace && o.Nodes >= 3 {
			args = append(args, "--replace-after", "10s")
		}
		clock := filepath.Join(o.Disks, name+".clock")
		n := &Node{
			clock: clock, admin: admin,
			Proc: &proc.Proc{Name: name, Path: o.Binary, Args: args, Env: []string{"JX_CLOCK=" + clock}, Log: filepath.Join(o.Logs, "lockerd-"+name+".log")},
			Host: h, Disk: d, web: httpEndpoint(h.IP, c.admin), probes: httpEndpoint(h.IP, nil), socket: adminSocket(admin, o.DialAdmin),
		}
		c.Nodes = append(c.Nodes, n)
		if o.Volumes {
			if err := n.addVolume(o); err != nil {
				return nil, errors.Join(err, c.Close())
			}
		}
		if err := n.Start(); err != nil {
			return nil, errors.Join(err, c.Close())
		}
	}
	if o.JobHosts {
		if err := c.addJobHosts(o, slices.Concat(c.folders.nodeArgs(keys.Agent), []string{"--join", strings.Join(join, ",")})); err != nil {
			return nil, errors.Join(err, c.Close())
		}
	}
	if o.Pidstatd != "" {
		if c.Far, err = newFar(w, o); err != nil {
			return nil, errors.Join(err, c.Close())
		}
	}
	return c, nil
}

// Close kills the nodes and unmounts their disks.
func (c *Cluster) Close() error {
	var errs []error
	for _, h := range c.JobHosts {
		h.PowerOff()
	}
	if c.Far != nil {
		c.Far.Kill()
	}
	for _, n := range c.Nodes {
		_ = n.Disk.Thaw() // a process that waits for a frozen disk cannot end
		n.Kill()
		errs = append(errs, n.Disk.Close())
		if n.Volume != nil {
			errs = append(errs, n.Volume.Close())
		}
	}
	return errors.Join(append(errs, c.net.Close())...)
}

// Node returns the node of that name, or nil.
func (c *Cluster) Node(name string) *Node {
	for _, n := range c.Nodes {
		if n.Name == name {
			return n
		}
	}
	return nil
}

// Leader returns the leader and its term. It asks all nodes. If several claim to lead, the one
// with the highest term counts. The result is nil if no node claims to lead.
func (c *Cluster) Leader(ctx context.Context) (*Node, uint64) {
	type answer struct {
		n *Node
		s Status
	}
	answers := make(chan answer, len(c.Nodes))
	for _, n := range c.Nodes {
		go func() {
			s, err := n.Status(ctx, false)
			if err != nil {
				s = Status{}
			}
			answers <- answer{n, s}
		}()
	}
	var lead *Node
	var term uint64
	for range c.Nodes {
		if a := <-answers; a.s.Role == "leader" && a.s.Term > term {
			lead, term = a.n, a.s.Term
		}
	}
	return lead, term
}

// AwaitReady waits until every node can serve.
func (c *Cluster) AwaitReady(ctx context.Context) error {
	for _, n := range slices.Concat(c.Nodes, c.Agents()) {
		if err := n.AwaitReady(ctx); err != nil {
			return err
		}
	}
	return nil
}

// pollEvery is the interval between two tests of a condition.
const pollEvery = 20 * time.Millisecond

// AwaitReady waits until the node can serve; see Ready.
func (n *Node) AwaitReady(ctx context.Context) error {
	return Await(ctx, n.Name+" to be ready", func() error {
		if !n.Running() {
			return fmt.Errorf("%s has ended: %s", n.Name, n.Exit())
		}
		return n.Ready(ctx)
	})
}

// Await calls check until it returns nil, or until ctx ends. The parameter what names the awaited
// condition, for the error message.
func Await(ctx context.Context, what string, check func() error) error {
	return testwait.Poll(ctx, pollEvery, what, check)
}
