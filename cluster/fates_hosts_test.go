package cluster

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/cluster/internal/datadir"
	"github.com/lockerd/lockerd/cluster/internal/raftstore"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/internal/ident"
)

const fateSocket = "/run/lockerd.sock"

// powerOffAfter is longer than most faults.
func (f *fates) powerOffAfter() time.Duration { return f.term * 9 / 2 }

type hostKind int

const (
	serverHost hostKind = iota
	agentHost
	deskHost // it has no node
)

// fateHost is a computer. Its addresses in the network are its name, a colon and a port.
type fateHost struct {
	*fates
	name    string
	kind    hostKind
	address string            // of a server's client port, as clients list it
	disk    *raftstore.Stores // of a server
	rate    float64           // of the clock that its holders read

	// A clone has the host name of its original, and may have its network cards too.
	hostname, cards string

	engineHangs   bool // its container engine answers no request
	cannotRestore bool // its runners refuse all checkpoints
	shortage      shortage

	boots    int
	kernel   *fateKernel // nil while the power is off
	node     *simNode    // nil unless it runs
	nodeGone chan struct{}
}

func (f *fates) startHosts() {
	for i, name := range []string{"server1", "server2", "server3", "agent1", "agent2", "agent3", "desk1", "desk2"} {
		h := &fateHost{fates: f, name: name, hostname: name, cards: name, kind: hostKind(i / 3)}
		h.rate = pickOne(f.rng, []float64{0.95, 1, 1, 1.05})
		if h.kind == serverHost {
			h.address, h.disk = fmt.Sprintf("192.0.2.%d:1751", i+1), newSimStores(name)
			f.peers = append(f.peers, Server{ID: name, Addr: name + ":1"})
		}
		f.hosts = append(f.hosts, h)
	}
	f.jobHosts = f.hostsOf(agentHost, deskHost)
	if f.chance(3) {
		f.jobHosts = f.hosts
	}
	f.repair()
}

func (f *fates) hostsOf(kinds ...hostKind) []*fateHost {
	return slices.DeleteFunc(slices.Clone(f.hosts), func(h *fateHost) bool { return !slices.Contains(kinds, h.kind) })
}

// repair ends all faults: every host runs, with its node and its network.
func (f *fates) repair() {
	f.net.Heal()
	for _, h := range f.hosts {
		h.powerOn()
		h.startNode()
	}
	f.locked(func() {
		f.excuses.mustNotStart = nil
		for _, h := range f.hosts {
			h.engineHangs, h.cannotRestore, h.shortage = false, false, noShortage
		}
		for _, j := range f.jobs {
			j.resume()
		}
	})
	f.note("", "all is repaired")
}

// endHosts lets all clients finish, the dead ones too, and then stops the nodes.
func (f *fates) endHosts() {
	f.repair()
	f.tasks.Wait()
	_ = client.Settle(context.Background())
	for _, h := range f.hosts {
		h.killNode()
	}
	f.tasks.Wait()
	time.Sleep(time.Minute) // the ties of a late release end only now
}

// leading returns a host whose node leads, or nil.
func (f *fates) leading() (leader *fateHost, n *simNode) {
	f.locked(func() {
		for _, h := range f.hosts {
			if h.node != nil && h.node.router.leading.Load() != nil && (n == nil || h.node.server.raft.CurrentTerm() > n.server.raft.CurrentTerm()) {
				leader, n = h, h.node
			}
		}
	})
	return leader, n
}

func (h *fateHost) String() string { return h.name }

func (h *fateHost) lastBoot() ident.Boot {
	return ident.ParseBoot(fmt.Sprintf("%d-%s", h.boots, h.name)).In(ident.HostNamespace)
}

func (h *fateHost) powerOn() {
	h.locked(func() {
		if h.kernel == nil {
			h.boots++
			h.kernel = &fateKernel{host: h, boot: h.lastBoot(), booted: time.Now(), processes: map[int32]*fateProcess{}}
			h.kernels[h.kernel.boot.String()] = h.kernel
		}
	})
}

// powerOff ends all that runs on the host. Other hosts learn of that only after the repair.
func (h *fateHost) powerOff() {
	h.note("", "%s loses its power", h)
	h.net.Isolate(h.name)
	h.killNode()
	h.locked(func() {
		if h.kernel != nil {
			h.kernel.halt()
		}
		h.kernel = nil
		for _, j := range h.jobs {
			if j.host == h {
				j.vanish()
			}
		}
	})
}

// startNode starts the host's node, unless that runs or the host has none.
func (h *fateHost) startNode() {
	var k *fateKernel
	var gone chan struct{}
	h.locked(func() {
		if h.node == nil && h.kind != deskHost {
			k, gone = h.kernel, h.nodeGone
		}
	})
	if k == nil {
		return
	}
	if gone != nil {
		<-gone
	}
	n := &simNode{dead: make(chan struct{})}
	h.configure = func(cfg *Config) {
		dial := cfg.Dial
		cfg.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
			select {
			case <-n.dead:
				return nil, syscall.ENETDOWN
			default:
				return dial(ctx, addr)
			}
		}
		ln, err := h.net.Listen(simPort(h.name))
		if err != nil {
			h.t.Fatal(err)
		}
		cfg.Clients, cfg.NodeGrace, cfg.Stores = []net.Listener{tieListener{ln, h.fates, n}}, 0, h.disk
		cfg.HangupGrace = fateGrace
		cfg.Host, cfg.SimulatedBoot, cfg.Processes = h.hostname, k.boot.String(), k.open
		cfg.machine = &datadir.Machine{Name: h.hostname, Boot: k.boot.ID(), Cards: h.cards}
		cfg.wallClock = func() time.Time { return time.Now().Add(clockError(h.name)) }
		cfg.PowerOff = PowerOff{After: h.powerOffAfter(), Run: h.switchOff}
		if h.pidstat {
			cfg.PidstatPort, cfg.Remote = 1752, h.openPidstat
		}
		if h.kind == agentHost {
			_ = cfg.PeerListener.Close()
			cfg.Agent, cfg.PeerListener = true, nil
		}
	}
	n.Node = h.launch(h.name)
	h.locked(func() { h.node = n })
	if n.server != nil {
		r := n.server.replica
		r.Exclusive(func(*fsm.Machine) { r.History = judgedHistory{r.History, h.fates} })
	}
}

// killNode is SIGKILL for the host's node.
func (h *fateHost) killNode() {
	var n *simNode
	gone := make(chan struct{})
	h.locked(func() {
		if n, h.node = h.node, nil; n != nil {
			h.nodeGone = gone
			h.noteLocked("", "the node of %s is killed", h)
		}
	})
	if n == nil {
		return
	}
	close(n.dead)
	h.net.Kill(h.addr(h.name))
	h.net.Kill(simPort(h.name))
	h.tasks.Go(func() {
		defer close(gone)
		_ = n.Close(context.Background()) // it can say goodbye to nobody
	})
}

// switchOff is the leader's power switch.
func (f *fates) switchOff(_ context.Context, name string) error {
	h := f.hosts[slices.IndexFunc(f.hosts, func(h *fateHost) bool { return h.name == name })]
	f.locked(func() {
		if f.excuses.switchOff != h {
			f.failLocked("", "KILLED: %s is switched off without need", h)
		}
	})
	h.powerOff()
	return nil
}

// hasPidstatd reports whether the leader can ask the host about its processes.
func (h *fateHost) hasPidstatd() bool { return h.pidstat && h.name == "desk2" }

// fatePidstat is a leader's socket for questions to the pidstatds.
type fatePidstat struct {
	leader  *fateHost
	answers chan pidstatAnswer
	heard   func(netip.Addr, int32)
}

type pidstatAnswer struct {
	from netip.Addr
	pid  int32
	dead bool
}

func (h *fateHost) openPidstat() (Remote, error) {
	return &fatePidstat{leader: h, answers: make(chan pidstatAnswer, 1)}, nil
}

// Lookup puts the index of the host into its address.
func (r *fatePidstat) Lookup(_ context.Context, name string) ([]netip.Addr, error) {
	i := slices.IndexFunc(r.leader.hosts, func(h *fateHost) bool { return h.name == name })
	return []netip.Addr{netip.AddrFrom4([4]byte{192, 0, 2, byte(i + 1)})}, nil
}

func (r *fatePidstat) Ask(ctx context.Context, at netip.Addr, pid int32) error {
	h := r.leader.hosts[at.As4()[3]-1]
	if !h.hasPidstatd() || !r.leader.reaches(ctx, h) {
		return nil
	}
	h.locked(func() {
		if h.kernel != nil && len(r.answers) == 0 {
			r.answers <- pidstatAnswer{at, pid, h.kernel.hasEnded(pid)}
		}
	})
	return nil
}

// reaches dials a closed port, which refuses at once unless the link is cut.
func (h *fateHost) reaches(ctx context.Context, other *fateHost) bool {
	ctx, cancel := context.WithTimeout(ctx, time.Millisecond)
	defer cancel()
	_, err := h.net.Dial(ctx, h.name+":0", other.name+":0")
	return errors.Is(err, syscall.ECONNREFUSED)
}

func (r *fatePidstat) Receive(ctx context.Context) (netip.Addr, int32, error) {
	for {
		select {
		case a := <-r.answers:
			r.heard(a.from, a.pid)
			if a.dead {
				return a.from, a.pid, nil
			}
		case <-ctx.Done():
			return netip.Addr{}, 0, ctx.Err()
		}
	}
}

func (r *fatePidstat) OnAnswer(heard func(netip.Addr, int32)) { r.heard = heard }

func (r *fatePidstat) Close() error { return nil }
