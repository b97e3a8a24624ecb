// Package gossip uses memberlist to tell nodes about each other, and about processes that have
// ended. If the node has keys, gossip is encrypted (keys.go), and a server counts as a member only
// after it has proved its id and address (proof.go).
package gossip

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"maps"
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/memberlist"

	"github.com/lockerd/lockerd/cluster/internal/resolve"
	"github.com/lockerd/lockerd/fsm/schema"
)

const (
	idLength = 32       // characters in a cluster's id
	maxState = 16 << 20 // bytes; a longer list of ended processes from another node is ignored

	leaveTimeout = 500 * time.Millisecond

	// reclaimTime is how long a dead member's name stays tied to its old address. After that,
	// the member can return at another address. For memberlist, 0 would mean for ever.
	reclaimTime = time.Millisecond

	// maxRemembered bounds each map of nodes or clusters that are gone.
	maxRemembered = 1024
)

// Member is the information that a node gives all others about itself. memberlist carries at
// most 512 bytes of it.
type Member struct {
	ID      string `json:"i"`
	Name    string `json:"n"`
	Cluster string `json:"c,omitempty"`
	Addr    string `json:"p,omitempty"` // address of the peer port; empty on agents
	Client  string `json:"l,omitempty"` // address of the client port
	Host    string `json:"h,omitempty"`
	Expect  int    `json:"e,omitempty"` // a server's --bootstrap-expect
	Agent   bool   `json:"a,omitempty"`
	Version string `json:"v,omitempty"`

	Policy  string `json:"y,omitempty"` // digest of its lock rules
	CertDue int64  `json:"x,omitempty"` // Unix time from which its certificate is due for renewal

	Keys     string `json:"k,omitempty"` // ids of its keys, with blanks between them
	Insecure bool   `json:"o,omitempty"` // it has keys, and accepts plaintext too

	IP net.IP `json:"-"` // where its gossip comes from

	gossipAddr string
	generation int  // the value of Gossip.generation when memberlist reported this member
	failed     bool // its proof has failed, and the log already says so
}

// Config is what Gossip needs from its node.
type Config struct {
	Log       hclog.Logger
	Context   context.Context
	ID        string
	Agent     bool
	Bind      string // HOST:PORT, or :PORT
	Advertise string // HOST or HOST:PORT; only HOST is used; if empty, the host of Bind
	Join      []string
	Names     map[string]string // names of servers by id, saved before this node restarted
	Network   Network           // nil outside simulations

	Cluster   func() string                 // id of this node's cluster; empty until the node has one
	Self      func() Member                 // the information for other nodes about this node
	Related   func(a, b string) bool        // whether restores or recoveries link two clusters; may be nil
	ServerIDs func() []string               // ids of the cluster's servers, as Raft knows them
	Deaths    func() []schema.ProcessGone   // ended processes whose report the cluster has not answered yet
	Heard     func(gone schema.ProcessGone) // called when gossip reports an ended process; must tolerate repeats

	// The following fields are for a node with keys.
	Keys     func() []Key           // at least one, the preferred one first; nil for a node without keys
	Insecure bool                   // accept plaintext, and send plaintext while any member has no key
	Refused  func(from, why string) // called for each packet and connection that cannot be decrypted

	// Prove returns nil if the server with this id answers at the peer address addr. If Prove is
	// nil, this node trusts what gossip says about servers.
	Prove func(id, addr string) error
}

// Gossip is this node's membership in memberlist. It knows the other members and their
// addresses.
type Gossip struct {
	Config
	log       hclog.Logger
	conf      *memberlist.Config
	list      atomic.Pointer[memberlist.Memberlist]
	addresses addressing
	joinNames *resolve.Dialer
	changed   chan struct{} // signalled when members come, go or change
	named     chan struct{} // signalled when lastName may have changed

	// These channels wake the goroutines of Run. They are signalled when:
	//   - regrouped: a member has come, gone or changed
	//   - proofNeeded: a server needs a proof
	//   - rekeyed: Rekey was called
	//   - joinFailed: no other server was found at the join addresses
	//   - joinNow: JoinNow was called
	regrouped, proofNeeded, rekeyed, joinFailed, joinNow chan struct{}

	newConflicts chan *conflict

	switching sync.Mutex // held during a change of the key or the address; guards the addresses in conf
	sending   string     // id of the key that encrypts; after Open, only keepKeyed's goroutine changes it

	announcing  chan struct{} // full while Announce broadcasts; waiting for a mutex would stop simulated time
	announceDue atomic.Bool   // a call of Announce waits for its turn

	replacing sync.Mutex // held while list is replaced or closed
	port      Transport  // the transport of list
	stopped   bool       // list has been shut down
	closed    bool       // Close was called

	mu         sync.Mutex
	generation int                  // how often a memberlist was created
	members    map[string]Member    // by id
	unproved   map[string]Member    // servers that Config.Prove has not confirmed yet, by id
	foreign    map[string]bool      // ids of other clusters that the log has already reported
	conflicts  map[string]*conflict // by id, while they are being resolved

	lost map[string]bool // members that were logged as lost, by logKey

	lastGossip map[string]string // gossip addresses of servers by id, including lost servers
	lastAddr   map[string]string // peer addresses of servers by id, including servers that are long gone
	lastName   map[string]string // names of servers by id, including those from Config.Names
}

// Open begins to gossip.
func Open(c Config) (*Gossip, error) {
	g := &Gossip{
		Config: c, log: c.Log.Named("gossip"),
		changed:     make(chan struct{}, 1),
		named:       make(chan struct{}, 1),
		regrouped:   make(chan struct{}, 1),
		proofNeeded: make(chan struct{}, 1),
		rekeyed:     make(chan struct{}, 1),
		joinFailed:  make(chan struct{}, 1),
		announcing:  make(chan struct{}, 1),
		joinNow:     make(chan struct{}, 1),

		addresses:    newAddressing(c.Context),
		newConflicts: make(chan *conflict, maxConflicts),

		conflicts: make(map[string]*conflict),
		members:   make(map[string]Member),
		unproved:  make(map[string]Member),
		foreign:   make(map[string]bool),

		lost:       make(map[string]bool),
		lastGossip: make(map[string]string),
		lastAddr:   make(map[string]string),
		lastName:   make(map[string]string),
	}
	maps.Copy(g.lastName, c.Names)
	host, portText, err := net.SplitHostPort(c.Bind)
	if err != nil {
		return nil, fmt.Errorf("gossip address %q: %w (give HOST:PORT)", c.Bind, err)
	}
	port, err := strconv.Atoi(portText)
	if err != nil {
		return nil, fmt.Errorf("gossip address %q: the port is not a number", c.Bind)
	}
	if c.Network != nil {
		g.addresses = addressing{lookup: c.Network.Lookup, own: c.Network.Addresses, source: func(string) net.IP { return nil }}
	}
	g.joinNames = g.newJoinNames()
	ip, err := g.addresses.bindAddress(host)
	if err != nil {
		return nil, fmt.Errorf("gossip address %q: %w", c.Bind, err)
	}
	if err := g.checkJoin(); err != nil {
		return nil, err
	}
	if err := g.checkSelf(); err != nil {
		return nil, err
	}
	conf := memberlist.DefaultLANConfig()
	conf.Name = c.ID
	conf.BindAddr, conf.BindPort = ip, port
	conf.AdvertisePort = port
	g.conf = conf
	if c.Advertise != "" {
		addr, err := g.addresses.initial(hostOf(c.Advertise), ip, c.Join)
		if err != nil {
			return nil, fmt.Errorf("advertised address %q: %w", c.Advertise, err)
		}
		g.advertise(addr)
	}
	conf.DeadNodeReclaimTime = reclaimTime
	conf.Delegate = g
	conf.Events = g
	conf.Conflict = g
	conf.Alive = g
	conf.Logger = log.New(&memberlistLog{out: g.log.StandardWriter(&hclog.StandardLoggerOptions{InferLevels: true}), debug: g.log, refused: c.Refused}, "", 0)
	if c.Keys != nil {
		choices := g.choices()
		if g.sending = choices[0]; c.Insecure {
			g.sending = plaintext // until this node knows that all members have keys
		}
		conf.Keyring, conf.GossipVerifyIncoming = &memberlist.Keyring{}, !c.Insecure
		installKeys(conf.Keyring, c.Keys(), g.sending)
	}
	err = g.create()
	if err != nil && strings.Contains(err.Error(), syscall.EADDRINUSE.Error()) {
		err = syscall.EADDRINUSE // memberlist returns this error only as text
	}
	if err != nil {
		return nil, fmt.Errorf("gossip on %s: %w (give another --gossip, or stop the program that uses this address)", c.Bind, err)
	}
	return g, nil
}

// create makes the memberlist.
func (g *Gossip) create() error {
	g.mu.Lock()
	g.generation++
	g.mu.Unlock()
	port, err := g.listen()
	if err != nil {
		return err
	}
	conf := *g.conf
	port = newShield(port, &conf)
	conf.Transport, conf.GossipVerifyOutgoing = port, g.sending != plaintext
	list, err := memberlist.Create(&conf)
	if err != nil {
		return errors.Join(err, port.Shutdown())
	}
	g.port = port
	g.list.Store(list)
	return nil
}

// Run does the regular work of gossip until the node stops.
func (g *Gossip) Run() {
	var jobs sync.WaitGroup
	defer jobs.Wait()
	if g.Keys != nil {
		jobs.Go(g.keepKeyed)
	}
	if g.Prove != nil {
		jobs.Go(g.keepProving)
	}
	if name := hostOf(g.Advertise); name != "" && net.ParseIP(name) == nil {
		jobs.Go(func() { g.followName(name) })
	}
	jobs.Go(g.keepResolving)
	g.keepJoined()
}

// Close tells the other members that this node leaves, and stops gossip.
func (g *Gossip) Close() {
	g.replacing.Lock()
	stopped := g.stopped
	g.closed, g.stopped = true, true
	g.replacing.Unlock()
	if stopped {
		return // Leave panics after Shutdown
	}
	if err := g.list.Load().Leave(leaveTimeout); err != nil {
		g.log.Debug("cannot tell the other nodes that this node leaves", "error", err)
	}
	if err := g.list.Load().Shutdown(); err != nil {
		g.log.Debug("cannot stop gossip", "error", err)
	}
}

// All returns the live members of this node's cluster, and those that have no cluster yet.
// They are sorted by name. If this node has no cluster yet, All returns all live members.
func (g *Gossip) All() []Member { return g.pick(func(Member) bool { return true }) }

// Servers returns the servers among the members that All returns.
func (g *Gossip) Servers() []Member {
	return g.pick(func(m Member) bool { return !m.Agent && m.Addr != "" })
}

// Foreign returns the live servers of other clusters, sorted by name.
func (g *Gossip) Foreign() (list []Member) {
	own := g.Cluster()
	g.mu.Lock()
	defer g.mu.Unlock()
	for id := range g.lastAddr { // lastAddr lists only servers
		if m := g.members[id]; own != "" && m.Cluster != "" && m.Cluster != own {
			list = append(list, m)
		}
	}
	slices.SortFunc(list, func(a, b Member) int { return cmp.Compare(a.Name, b.Name) })
	return list
}

func (g *Gossip) pick(wanted func(Member) bool) (list []Member) {
	own := g.Cluster()
	g.mu.Lock()
	for _, m := range g.members {
		if wanted(m) && (m.Cluster == "" || own == "" || m.Cluster == own) {
			list = append(list, m)
		}
	}
	g.mu.Unlock()
	slices.SortFunc(list, func(a, b Member) int { return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.ID, b.ID)) })
	return list
}

// NotifyJoin implements memberlist.EventDelegate.
func (g *Gossip) NotifyJoin(m *memberlist.Node) { g.note(m) }

// NotifyUpdate implements memberlist.EventDelegate.
func (g *Gossip) NotifyUpdate(m *memberlist.Node) { g.note(m) }

// NotifyLeave implements memberlist.EventDelegate.
func (g *Gossip) NotifyLeave(m *memberlist.Node) {
	g.mu.Lock()
	if c := g.conflicts[m.Name]; c != nil && c.left != nil { // see moveMember
		signal(c.left)
		c.left = nil
		g.mu.Unlock()
		return
	}
	was := g.members[m.Name]
	delete(g.members, m.Name)
	delete(g.unproved, m.Name)
	gone := g.logsAbout(was) && !g.hasRestarted(was)
	if gone {
		remember(g.lost, logKey(was))
	}
	g.mu.Unlock()
	if gone {
		g.logGone(was)
	}
	signal(g.changed)
	signal(g.regrouped)
}

// remember adds a key to a set that only serves the log. A full set loses a random key.
func remember(set map[string]bool, key string) {
	for old := range set {
		if len(set) < maxRemembered {
			break
		}
		delete(set, old)
	}
	set[key] = true
}

// forgetServers forgets the servers that are neither alive nor in the cluster, once there are many.
func (g *Gossip) forgetServers() {
	servers := g.ServerIDs()
	g.mu.Lock()
	defer g.mu.Unlock()
	if len(g.lastAddr) <= maxRemembered {
		return
	}
	for id := range g.lastAddr {
		if _, alive := g.members[id]; !alive && !slices.Contains(servers, id) {
			delete(g.lastAddr, id)
			delete(g.lastName, id)
			delete(g.lastGossip, id)
		}
	}
}

// note handles a member that has joined or has changed its data.
func (g *Gossip) note(node *memberlist.Node) {
	var m Member
	if err := json.Unmarshal(node.Meta, &m); err != nil || m.ID != node.Name {
		g.log.Warn("another node is ignored, because its description of itself cannot be read", "addr", node.Address(), "error", err)
		return
	}
	m.IP, m.gossipAddr = node.Addr, node.Address()
	own := g.Cluster()
	g.mu.Lock()
	m.generation = g.generation
	if g.needsProof(m) {
		g.unproved[m.ID] = m
		signal(g.proofNeeded)
	} else {
		g.admit(m)
	}
	warnOfCluster := own != "" && m.Cluster != "" && m.Cluster != own && !g.foreign[m.Cluster]
	if warnOfCluster {
		remember(g.foreign, m.Cluster)
	}
	g.mu.Unlock()
	// Nodes of related clusters meet after a restore or a recovery, so that is not an error.
	if warnOfCluster && (g.Related == nil || !g.Related(own, m.Cluster)) {
		g.log.Error("a node of another cluster has connected by gossip: correct --join; only if a node is to leave its cluster for good, give it an empty --data-dir",
			"name", m.Name, "addr", node.Address(), "cluster", m.Cluster, "own", own)
	}
	signal(g.regrouped)
}

// admit adds a member to g.members, or updates it. The caller holds g.mu.
func (g *Gossip) admit(m Member) {
	g.members[m.ID] = m
	delete(g.unproved, m.ID)
	if m.Addr != "" {
		g.lastAddr[m.ID], g.lastName[m.ID], g.lastGossip[m.ID] = m.Addr, m.Name, m.gossipAddr
	}
	if g.lost[logKey(m)] {
		delete(g.lost, logKey(m))
		g.logBack(m)
	}
	signal(g.changed)
	signal(g.named)
}

// signal sends on a channel without blocking. Signals that nobody has received yet merge into one.
func signal(ch chan<- struct{}) {
	select {
	case ch <- struct{}{}:
	default:
	}
}

// Changed returns a channel that is signalled when members come, go or change.
func (g *Gossip) Changed() <-chan struct{} { return g.changed }

// Named returns a channel that is signalled when the result of [Gossip.ServerNames] may have changed.
func (g *Gossip) Named() <-chan struct{} { return g.named }

// ServerNames returns the names, by id, of the servers that this node has heard of.
func (g *Gossip) ServerNames() map[string]string {
	g.mu.Lock()
	defer g.mu.Unlock()
	return maps.Clone(g.lastName)
}

// Address returns the last known address of a server's peer port. It returns "" if none is
// known.
func (g *Gossip) Address(id string) string {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.lastAddr[id]
}

// encoded returns a value as JSON. It is only for types that can always be encoded.
func encoded(v any) []byte {
	b, err := json.Marshal(v)
	if err != nil {
		panic(fmt.Sprintf("encode %T: %v", v, err))
	}
	return b
}
