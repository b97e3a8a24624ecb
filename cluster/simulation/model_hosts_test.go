package simulation

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"syscall"
	"time"

	"github.com/hashicorp/raft"

	"github.com/lockerd/lockerd/cluster"
	"github.com/lockerd/lockerd/cluster/internal/nodetest"
	"github.com/lockerd/lockerd/cluster/internal/raftstore"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/rules/ident"
)

const (
	fateSocket  = "/run/lockerd.sock"
	fateServers = 3
)

var fateHostNames = []string{"server1", "server2", "server3", "agent1", "agent2", "agent3", "desk1", "desk2"}

// powerOffAfter is longer than most faults.
func (f *fates) powerOffAfter() time.Duration { return 3 * f.term }

type hostKind int

const (
	serverHost hostKind = iota
	agentHost
	deskHost // it has no node
)

// fateHost is a computer. Its addresses in the network are its name, a colon and a port.
type fateHost struct {
	*fates
	name        string
	kind        hostKind
	peerAddress string
	address     string            // of a server's client port, as clients list it
	disk        *raftstore.Stores // of a server
	rate        float64           // of the clock that its holders read

	// A clone has the host name of its original, and may have its network cards too.
	hostname, cards string

	clone *fateHost

	// These count the faults that last.
	engineHangs, filerHangs, filerIsFull, diskHangs, cannotRestore, lacksTasks, nodeKills int
	syncsFail, mountsAreClosed, switchFails, procFails, procHides, cannotSave             int

	hostContact
	joins      bool      // it replaces a server, and has no vote yet
	engineHung time.Time // since when

	boots      int
	booted     time.Time
	nodeBoots  []string    // those in which its node has started, as its data directory lists them
	kernel     *fateKernel // nil while the power is off
	node       *simNode    // nil unless it runs
	lastNode   *simNode    // the latest to open its ports; it accepts clients before its start is complete
	nodeKilled time.Time
	portsTaken bool // from the start of a node until it has closed
}

func (f *fates) startHosts() {
	rng := rand.New(rand.NewPCG(f.seed, 1))
	for i, name := range fateHostNames {
		h := &fateHost{fates: f, name: name, peerAddress: peerPort(name), hostname: name, cards: name, kind: hostKind(i / 3)}
		h.rate = pickOne(rng, []float64{0.95, 1, 1, 1.05})
		if h.kind == serverHost {
			h.address, h.disk = fmt.Sprintf("192.0.2.%d:1751", i+1), nodetest.NewStores(name)
			h.disk.Log = hangingLog{h.disk.Log, h}
			f.peers = append(f.peers, cluster.Server{ID: name, Addr: peerPort(name)})
		}
		f.hosts = append(f.hosts, h)
	}
	for _, h := range f.hosts {
		f.locked(h.powerOn)
	}
}

// hangingLog is a disk whose writes wait while a fault lasts.
type hangingLog struct {
	raft.LogStore
	host *fateHost
}

func (l hangingLog) StoreLogs(logs []*raft.Log) error {
	l.host.lag()
	for {
		hangs := false
		l.host.locked(func() { hangs = l.host.diskHangs > 0 && l.host.node != nil && l.host.ctx.Err() == nil })
		if !hangs {
			return l.LogStore.StoreLogs(logs)
		}
		time.Sleep(tick)
	}
}

func (f *fates) hostsOf(kinds ...hostKind) []*fateHost {
	return slices.DeleteFunc(slices.Clone(f.hosts), func(h *fateHost) bool { return !slices.Contains(kinds, h.kind) })
}

// endHosts lets all clients finish, the dead ones too, and then stops the nodes.
func (f *fates) endHosts() {
	f.net.Heal()
	for _, h := range f.hostsOf(serverHost) {
		f.locked(func() {
			h.nodeKills = 0
			h.powerOn()
		})
	}
	f.tasks.Wait()
	for _, k := range f.soleTies {
		k.Close()
	}
	_ = locker.Settle(context.Background())
	for _, h := range f.hosts {
		f.locked(h.killNode)
		if h.clone != nil {
			f.locked(h.clone.killNode)
		}
	}
	f.tasks.Wait()
	time.Sleep(time.Minute) // the ties of a late release end only now
}

// leader returns a host whose node leads, or nil. It needs f.mu.
func (f *fates) leader() (leader *fateHost) {
	term := uint64(0)
	for _, h := range f.hosts[:fateServers] {
		if n := h.node; n != nil && n.LeadingTerm() > term {
			leader, term = h, n.LeadingTerm()
		}
	}
	return leader
}

func (f *fates) leadingNode() (n *simNode) {
	f.locked(func() {
		if h := f.leader(); h != nil {
			n = h.node
		}
	})
	return n
}

// mostLags is far more than the reads and writes between two ticks.
const mostLags = 1_000_000

// lag is the ordinary latency. It runs without f.mu.
func (f *fates) lag() {
	if f.lags.Add(1) > mostLags { // without latency, no time would ever pass again
		panic(fmt.Sprintf("seed %d: STUCK: a busy loop uses the network or a disk; GOTRACEBACK=all shows it", f.seed))
	}
	if f.latency > 0 {
		time.Sleep(f.drawLatency())
	}
}

// drawLatency lets quiet and busy seconds follow each other, and the messages of each overtake one another.
func (f *fates) drawLatency() time.Duration {
	now := uint64(time.Now().UnixMicro())
	most := f.latency >> (rand.NewPCG(f.seed, now/1e6).Uint64() % 4)
	return most / 8 * time.Duration(1+rand.NewPCG(now, uint64(f.lags.Load())).Uint64()%8)
}

func (h *fateHost) String() string { return h.name }

func (h *fateHost) lastBoot() ident.Boot {
	return ident.ParseBoot(fmt.Sprintf("%d-%s", h.boots, h.name)).In(ident.HostNamespace)
}

// powerOn needs f.mu, like powerOff and killNode.
func (h *fateHost) powerOn() {
	if h.kernel == nil {
		h.boots, h.booted = h.boots+1, time.Now()
		h.kernel = &fateKernel{host: h, boot: h.lastBoot(), booted: h.booted, processes: map[int32]*fateProcess{}}
		h.kernels[h.kernel.boot.ID()] = h.kernel
	}
	h.inBackground(h.startNode)
}

// powerOff ends all that runs on the host. Other hosts learn of that only after its next boot.
func (h *fateHost) powerOff() (boot func()) {
	if h.kernel == nil {
		return func() {}
	}
	h.note("", "%s loses its power", h)
	heal := h.cutHosts([]*fateHost{h}, h.hosts, true)
	h.killNode()
	h.kernel.halt()
	h.kernel = nil
	for _, j := range h.jobs {
		if j.host == h {
			j.cutShort = true
			j.vanish()
		}
	}
	return func() {
		h.note("", "%s boots", h)
		heal()
		h.powerOn()
	}
}

// startNode starts the host's node when the last one has closed, unless a fault keeps it away.
func (h *fateHost) startNode() {
	var k *fateKernel
	var past []string
	for k == nil {
		wanted := false
		h.locked(func() {
			wanted = h.node == nil && h.kind != deskHost && h.kernel != nil && h.nodeKills == 0
			if wanted && !h.portsTaken {
				k, h.portsTaken = h.kernel, true
				past = slices.DeleteFunc(slices.Clone(h.nodeBoots), func(id string) bool { return id == k.boot.ID() })
				h.nodeBoots = append(past, k.boot.ID())
			}
		})
		if !wanted {
			return
		}
		if k == nil {
			time.Sleep(10 * time.Millisecond)
		}
	}
	n := h.openNode(k, past)
	h.locked(func() {
		h.node = n
		if h.kernel != k || h.nodeKills > 0 {
			h.killNode()
		}
	})
}

// killNode is SIGKILL for the host's node.
func (h *fateHost) killNode() {
	n := h.node
	if n == nil {
		return
	}
	h.node, h.nodeKilled = nil, time.Now()
	close(n.dead)
	if h.kernel != nil {
		h.kernel.closePidfds()
	}
	h.net.Kill(h.peerAddress)
	h.net.Kill(simPort(h.name))
	h.tasks.Go(func() {
		_ = n.Close(context.Background()) // it can say goodbye to nobody
		h.locked(func() { h.portsTaken = false })
	})
}

// switchOff is the leader's power switch. An operator switches the host on again.
func (f *fates) switchOff(_ context.Context, name string) (err error) {
	h := f.hosts[slices.Index(fateHostNames, name)]
	f.locked(func() {
		if f.ctx.Err() != nil {
			return
		}
		f.note("", "the leader switches %s off", h)
		if h.silent.inLast(f.powerOffAfter()) < f.powerOffAfter()/2 {
			f.fail("", "KILLED: %s is switched off without need", h)
		}
		if h.switchFails > 0 {
			f.reached["call switch-fails"], err = true, syscall.EHOSTUNREACH
			f.note("", "the power switch of %s fails", h)
			return
		}
		f.reached["cause power-switch"] = true
		f.after(settleTime, h.powerOff())
		f.noteContact()
	})
	return err
}

// cutRack cuts off a host together with its power switch, until the leader has tried that switch. Half of the hosts
// stay away for the next try.
func (b blow) cutRack() {
	b.lasts += b.powerOffAfter() + settleTime
	b.trouble("its power switch fails", &b.host.switchFails)
	if b.chance(2) {
		b.lasts += b.powerOffAfter()
	}
	b.cutWays([]*fateHost{b.host}, b.hosts, true)
}

func mayNeedSwitch(j *fateJob) bool {
	return j.host.powerSwitch && j.host.kind == agentHost && hasHold(j) && !j.hold().EndsBySilence()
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

func (h *fateHost) openPidstat() (cluster.Remote, error) {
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
