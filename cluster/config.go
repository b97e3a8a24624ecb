package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"net"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/lockerd/lockerd/cluster/internal/access"
	"github.com/lockerd/lockerd/cluster/internal/datadir"
	"github.com/lockerd/lockerd/cluster/internal/gossip"
	"github.com/lockerd/lockerd/cluster/internal/raftstore"
	"github.com/lockerd/lockerd/cluster/internal/simhooks"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/conn/keys"
	"github.com/lockerd/lockerd/internal/settings/replacing"
	"github.com/lockerd/lockerd/internal/settings/sitefailover"
	"github.com/lockerd/lockerd/pidprobe"
	"github.com/lockerd/lockerd/transport"
)

// This file has the settings of a node, their defaults, and their checks.

// Config has the settings of a node. The zero value of a field means its default.
type Config struct {
	// Name identifies the node in the status, in logs and in the client protocol. It must be
	// unique in the cluster. It is required; the program lockerd uses the host's name by default.
	Name string

	// Version is the program's version. The node reports it to clients and other nodes.
	Version string

	// DataDir is the directory with the identity, the log and the snapshots of a server. It is
	// created if it does not exist. Only one node can use it at a time. An agent needs no
	// DataDir. An agent that has one stores only the machine's id and its boot ids there.
	DataDir string

	// Agent makes the node an agent: it has no Raft log, and forwards its clients' requests to the
	// leader.
	Agent bool

	// BootstrapExpect is the number of servers that form a new cluster. With 1, the default, a server
	// without data creates a cluster of its own at once, unless Join is set. With a larger number, it
	// waits until exactly that many servers, all with the same BootstrapExpect, have found each other.
	// A node that already belongs to a cluster uses BootstrapExpect as the number of voters that it should
	// have: for ReplaceAfter, and in the health checks.
	BootstrapExpect int

	// ReplaceAfter lets this server, while it leads, remove a server that has been silent for this time,
	// once a new server has taken its place. The cluster keeps BootstrapExpect voters, which must be at
	// least 3. The minimum is 10 s. By default, only an operator removes a server.
	ReplaceAfter time.Duration

	// Join lists gossip addresses (host:port) of other nodes. It is enough if one of them answers.
	Join []string

	// Advertise is the host name or address at which other nodes reach the peer port and the
	// gossip port of this node. Default: the address of the peer listener.
	Advertise string

	// PeerListener is the peer port: it accepts the connections of other nodes, for Raft and
	// for the protocol in internal/peerwire. Servers need it.
	PeerListener net.Listener

	// Dial connects to the peer ports of other nodes. Default: TCP with keepalive. If Access requires
	// TLS, the node wraps the connections itself.
	Dial func(ctx context.Context, addr string) (net.Conn, error)

	// Gossip is the address (host:port) for gossip (package memberlist), over UDP and TCP. If
	// it is empty, there is no gossip. A cluster of several servers then needs Servers.
	Gossip string

	// Servers lists the voters of a cluster without gossip, including this node. It is for
	// simulations.
	Servers []Server

	// Stores, if set, holds Raft's state instead of the files in DataDir. It is for simulations.
	Stores *raftstore.Stores

	// LogStore is the format of the log on disk: LogStoreWAL, the default, or LogStoreBolt. If
	// the existing log has the other format, the node converts it at the start.
	LogStore string

	// Clients are listeners for the client protocol. The node closes them.
	Clients []net.Listener

	// HTTP is the address (host:port) of the HTTP port, if the program has one. If an HTTP client
	// connects to the client port by mistake, the answer points it to this address.
	HTTP string

	// HTTPNames are additional names of this host. The node adds them to the certificate that it
	// issues for itself, so that programs such as curl accept them.
	HTTPNames []string

	// Access configures the node's keys, and who may do what.
	Access Access

	// MaxClients is the largest number of client connections and streams together. Further
	// clients get an error, and their connections are closed. Default 200,000. The limit on open
	// files may allow fewer connections.
	MaxClients int

	// Memory is how many bytes this node may use. The bounds of the tables that users share follow from it. In the
	// lock table, the smallest value of all servers counts. With 0, the node bounds no holds and no waiters.
	Memory int64

	// ClientIdle is how long a client connection may go without a complete request while it
	// has no hold, no anchor and no pending request. After that the node closes the
	// connection. Default 5 min. A lower value frees the descriptors of forgotten connections
	// sooner, but disconnects a person who types a request by hand, and is slow.
	ClientIdle time.Duration

	// HangupGrace is how long the hold of a Go or Python program lasts after the program's host has closed its
	// ties to this node, if no node watches the process. Default 30 s. If it is negative, the hold stays.
	HangupGrace time.Duration

	// DefaultFailover is the failover time for each lockersh that connects to this node, and has no setting of
	// its own. It is from 2 s to a week, or 0 for none.
	DefaultFailover time.Duration

	// HeartbeatTimeout is how long a follower waits for a message of the leader before it starts an
	// election. Default 1 s. The minimum is 500 ms: with less, a busy machine would cause constant
	// elections. If only the leader's process crashes, the others notice it within milliseconds,
	// without this timeout.
	HeartbeatTimeout time.Duration

	// NodeGrace is how long the waiters of a node's clients are kept after the node is disconnected.
	// Within that time the clients can ask at another node and keep their places in the queue.
	// Default 30 s (transport.PlaceKept).
	NodeGrace time.Duration

	// NoLeaderGrace is how long a request waits for a leader before it fails with
	// errNoLeader. It must be longer than an election. Default 10 s.
	NoLeaderGrace time.Duration

	// SnapshotBytes is the amount of log after which a snapshot is taken. Default 64 MiB. A
	// larger value makes the start slower. A smaller value causes more writing.
	SnapshotBytes int

	// Crash is called after a panic in the lock table, and must end the process. The error names the log entry and
	// its sender. If Crash is nil, the node panics with that error.
	Crash func(err error, stack []byte)

	// MinFreeBytes is the free space required on the data directory's file system. With less, a leader
	// refuses new holds, and hands over to a server that has enough space. Default 64 MiB. With less than
	// twice as much, a server keeps its log short.
	MinFreeBytes int64

	// Host is the fully qualified name of this host. Local clients send it in their requests, together
	// with their pid. The node also accepts the name that os.Hostname returns.
	Host string

	// SimulatedBoot, if set, replaces the kernel's boot id and pid namespace (see [pidprobe.Here]), and
	// makes Host the only name of this host. One process can then simulate many hosts.
	SimulatedBoot string

	// Processes opens the watcher for processes of this host. The watcher calls dead() when a
	// process has ended, and warn() when it may miss the end of a process, or notice it late. If
	// Processes is nil, this node watches no processes, and holds of this host do not end with
	// their processes.
	Processes func(dead func(pidprobe.Process), warn func(error)) (Processes, error)

	// Sync returns when the file servers have this host's pending writes to one file system. The device has the
	// form MAJOR:MINOR, and "" means all file systems. Sync must also return when ctx ends. The node calls it before
	// it reports the death of a job that writes to a network file system. If Sync is nil, the node reports at once.
	Sync func(ctx context.Context, device string) error
	// AskMount returns nil when the server of one file system has answered a new call, such as statfs(2). It must also
	// return when ctx ends. If AskMount is not nil, the node checks each device against the mounts of this host, and
	// watches its NFS server before it calls Sync.
	AskMount func(ctx context.Context, device string) error

	// PidstatPort is the UDP port of the pidstatds on hosts without a node. The leader asks them
	// whether processes there are alive, at most 100 times a second in all. Default 1752. If the port
	// is negative, the leader does not ask, and a hold on such a host does not end with its process.
	// Such a hold has to be broken by hand, unless it has a lease or a time limit.
	PidstatPort int

	// Remote opens the transport to the pidstatds. Nil: UDP. Only tests and simulations set it.
	Remote func() (Remote, error)

	// Executor carries out orders on this host. Nil: this node carries out no orders. Orders
	// that name it fail, and the error says why. The node closes the Executor when it stops.
	Executor Executor

	// OrderGrace is how long this host may stay frozen for orders while the node has no
	// contact with the leader. After that the node thaws the host. Default 2 s. If OrderGrace
	// is shorter than an election, every election thaws the hosts. With a larger value, the
	// hosts of a partitioned cluster stay frozen longer.
	OrderGrace time.Duration

	// Backups makes the node save the table periodically.
	Backups Backups

	// PowerOff lets this server, while it leads, switch off silent hosts. The default of After is 1 min.
	PowerOff PowerOff

	// LongWait is how long a request may wait before the health checks report it. Default 1 h.
	// Negative: long waits are never reported.
	LongWait time.Duration

	// HistoryAge and HistoryBytes limit the history in a server's DataDir. The defaults are 30 days and
	// 1 GiB. With a negative value, or with Stores, the server records nothing.
	HistoryAge   time.Duration
	HistoryBytes int64

	// Simulation is only for the tests of this module.
	Simulation *simhooks.Hooks

	machine     *datadir.Machine       // where the node runs; tests set it
	pastBoots   []string               // with Stores, these replace the earlier boots in the data directory
	liveServers func() []gossip.Member // lists the live servers; set by simulations without gossip

	gossipNetwork gossip.Network // set by simulations with gossip

	// Logger is required.
	Logger hclog.Logger

	wallClock func() time.Time // tests give each node its own
	dialSoon  access.DialFunc  // like Dial, but gives up on a silent host after peerwire.DialTimeout
}

// The values of Config.LogStore.
const (
	LogStoreWAL  = "wal"  // append-only segment files: an append needs only one sync to disk
	LogStoreBolt = "bolt" // raft.db, the format of the first release. That release reads no other format
)

// Server names a voter of a fixed cluster.
type Server struct {
	ID   string
	Addr string // address of the server's peer port
}

// Stores are the places where Raft keeps its state.
type Stores = raftstore.Stores

const (
	minHeartbeat = 500 * time.Millisecond
	minGrace     = 500 * time.Millisecond
	maxExpect    = 9
)

// latestFormat is lower than schema.LatestFormat only in a simulation of an upgrade.
func (c *Config) latestFormat() uint64 {
	if c.Simulation != nil {
		return c.Simulation.Format
	}
	return schema.LatestFormat
}

// withDefaults sets the defaults of empty fields, and checks the configuration.
func (c Config) withDefaults() (Config, error) {
	if c.Logger == nil {
		return c, errors.New("config: Logger is missing")
	}
	if c.Name == "" {
		return c, errors.New("config: the node has no name: give one with --name")
	}
	c.BootstrapExpect = cmp.Or(c.BootstrapExpect, 1)
	c.MaxClients = cmp.Or(c.MaxClients, 200_000)
	c.Memory = min(max(c.Memory, 0), schema.MaxMemory)
	c.HangupGrace = cmp.Or(c.HangupGrace, 30*time.Second)
	c.ClientIdle = cmp.Or(c.ClientIdle, 5*time.Minute)
	c.HeartbeatTimeout = cmp.Or(c.HeartbeatTimeout, time.Second)
	c.NodeGrace = cmp.Or(c.NodeGrace, transport.PlaceKept)
	c.NoLeaderGrace = cmp.Or(c.NoLeaderGrace, 10*time.Second)
	c.OrderGrace = cmp.Or(c.OrderGrace, 2*time.Second)
	c.MinFreeBytes = cmp.Or(c.MinFreeBytes, 64<<20)
	c.PidstatPort = cmp.Or(c.PidstatPort, pidprobe.DefaultPort)
	c.LogStore = cmp.Or(c.LogStore, LogStoreWAL)
	if c.SnapshotBytes == 0 {
		c.SnapshotBytes = 64 << 20
	}
	if h := c.Simulation; h != nil {
		c.machine, c.pastBoots, c.wallClock, c.liveServers = h.Machine, h.PastBoots, h.WallClock, h.LiveServers
	}
	if c.wallClock == nil {
		c.wallClock = time.Now
	}
	c.LongWait = cmp.Or(c.LongWait, time.Hour)
	c.PowerOff.After = cmp.Or(c.PowerOff.After, time.Minute)
	c.Backups.Every, c.Backups.Keep = cmp.Or(c.Backups.Every, time.Hour), cmp.Or(c.Backups.Keep, 48)
	switch {
	case c.Backups.Every < time.Second || c.Backups.Keep < 1:
		return c, errors.New("config: backups must be at least a second apart, and at least one must be kept")
	case c.LogStore != LogStoreWAL && c.LogStore != LogStoreBolt:
		return c, fmt.Errorf("config: log store %q is unknown: use %s or %s", c.LogStore, LogStoreWAL, LogStoreBolt)
	case c.PidstatPort > math.MaxUint16:
		return c, fmt.Errorf("config: pidstat port %d is not a port: the largest is %d", c.PidstatPort, math.MaxUint16)
	case c.BootstrapExpect < 0 || c.BootstrapExpect > maxExpect:
		return c, fmt.Errorf("config: a cluster cannot have %d servers: it has 1 to %d", c.BootstrapExpect, maxExpect)
	case c.DefaultFailover != 0 && !sitefailover.InRange(c.DefaultFailover):
		return c, fmt.Errorf("config: a default failover time of %v is out of range: use from 2 s to a week", c.DefaultFailover)
	case c.ReplaceAfter != 0 && (c.ReplaceAfter < replacing.MinSilence || c.BootstrapExpect < replacing.MinServers):
		return c, fmt.Errorf("config: to replace servers, a cluster needs at least %d of them, and a silence of at least %v", replacing.MinServers, replacing.MinSilence)
	case c.HeartbeatTimeout < minHeartbeat:
		return c, fmt.Errorf("config: heartbeat timeout %v is below the minimum of %v: a busy machine would hold one election after another", c.HeartbeatTimeout, minHeartbeat)
	case c.OrderGrace < minGrace:
		return c, fmt.Errorf("config: order grace %v is below the minimum of %v: a busy leader may need longer to answer", c.OrderGrace, minGrace)
	case !c.Agent && c.PeerListener == nil:
		return c, errors.New("config: a server needs a peer listener")
	case c.Agent && len(c.Join) == 0 && len(c.Servers) == 0:
		return c, errors.New("config: an agent needs a cluster to join: give --join")
	case !c.Agent && c.BootstrapExpect > 1 && c.Gossip == "" && len(c.Servers) == 0:
		return c, errors.New("config: a cluster of several servers needs gossip: give --gossip")
	case c.Advertise == "" && (c.BootstrapExpect > 1 || len(c.Join) > 0) && anyAddress(c.PeerListener):
		return c, fmt.Errorf("config: the peer port listens on %s, an address that other nodes cannot connect to: give this host's name or address with --advertise", c.PeerListener.Addr())
	case c.DataDir == "" && c.Stores == nil && !c.Agent:
		return c, errors.New("config: no data directory: give --data-dir")
	}
	return c, nil
}

// anyAddress reports whether a listener accepts connections to all addresses of the host.
func anyAddress(ln net.Listener) bool {
	if ln == nil {
		return false
	}
	tcp, ok := ln.Addr().(*net.TCPAddr)
	return ok && tcp.IP.IsUnspecified()
}

// CheckFiles returns the errors that [Open] would find in Access, in its keys and certificates, and in
// the identity in DataDir. It writes nothing, and does not read the log, so the node may be running.
func (c Config) CheckFiles(ctx context.Context) error {
	if c.Logger == nil {
		c.Logger = hclog.NewNullLogger()
	}
	_, err := access.New(ctx, c.Access, keys.Identity{Role: c.keyRole(), Name: c.Name}, access.Cluster{}, c.Logger)
	if c.Agent || c.DataDir == "" {
		return err
	}
	return errors.Join(err, datadir.Check(c.DataDir))
}

// keyRole returns the role that the node's key or certificate must prove.
func (c Config) keyRole() keys.Role {
	if c.Agent {
		return keys.Agent
	}
	return keys.Server
}
