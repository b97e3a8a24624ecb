package cluster

import (
	"context"
	"fmt"
	"net"
	"slices"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/cluster/internal/datadir"
	"github.com/lockerd/lockerd/cluster/internal/raftstore"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/internal/clienthost"
	"github.com/lockerd/lockerd/internal/ident"
	"github.com/lockerd/lockerd/internal/tie"
	"github.com/lockerd/lockerd/pidprobe"
)

const (
	fateSocket = "/run/lockerd.sock"
	// powerOffAfter is longer than any fault but the one that tries the power switch.
	powerOffAfter = 45 * time.Second
)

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

	boots    int
	kernel   *fateKernel // nil while the power is off
	node     *simNode    // nil unless it runs
	nodeGone chan struct{}
}

func (f *fates) startHosts() {
	for i, name := range []string{"server1", "server2", "server3", "agent1", "agent2", "agent3", "desk1", "desk2"} {
		h := &fateHost{fates: f, name: name, kind: hostKind(i / 3), rate: pickOne(f.rng, []float64{0.95, 1, 1, 1.05})}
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
		}
	})
}

// powerOff ends all that runs on the host. Other hosts learn of that only after the repair.
func (h *fateHost) powerOff() {
	h.note("", "%s loses its power", h)
	h.net.Isolate(h.name)
	h.killNode()
	h.locked(func() {
		for _, j := range h.jobs {
			if j.host == h {
				j.die()
			}
		}
		if h.kernel != nil {
			for _, p := range h.kernel.processes {
				h.net.Kill(p.address())
				for _, t := range p.ties {
					t.reset()
				}
			}
		}
		h.kernel = nil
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
		cfg.Host, cfg.SimulatedBoot, cfg.Processes = h.name, k.boot.String(), k.open
		cfg.machine = &datadir.Machine{Name: h.name, Boot: k.boot.ID(), Cards: h.name}
		cfg.wallClock = func() time.Time { return time.Now().Add(clockError(h.name)) }
		cfg.PowerOff = PowerOff{After: powerOffAfter, Run: h.switchOff}
		if h.kind == agentHost {
			_ = cfg.PeerListener.Close()
			cfg.Agent, cfg.PeerListener = true, nil
		}
	}
	n.Node = h.launch(h.name)
	h.locked(func() { h.node = n })
	if n.server != nil {
		events, _ := n.Subscribe(1 << 12)
		go h.noteEvents(n, events)
	}
}

// noteEvents adds a leader's decisions to the story.
func (h *fateHost) noteEvents(n *simNode, events <-chan fsm.Event) {
	for e := range events {
		if n.router.leading.Load() != nil && len(e.Locks) > 0 && e.Kind != fsm.EventRenewed {
			h.note(e.Locks[0], "  table at %s: %s %v, fence %d, %v", h, e.Owner, e.Kind, e.Fence, e.Cause)
		}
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

// fateKernel is one boot of a host. It is the Processes of the host's node.
type fateKernel struct {
	host      *fateHost
	boot      ident.Boot
	booted    time.Time
	processes map[int32]*fateProcess

	watched map[int32]pidprobe.Process
	report  func(pidprobe.Process)
}

// uptime reads the holders' clock. Its steps keep a slow clock from causing ever shorter sleeps.
func (k *fateKernel) uptime() time.Duration {
	return time.Minute + time.Duration(float64(time.Since(k.booted))*k.host.rate).Round(20*time.Millisecond)
}

func (k *fateKernel) open(dead func(pidprobe.Process), _ func(error)) (Processes, error) {
	k.host.locked(func() { k.report, k.watched = dead, map[int32]pidprobe.Process{} })
	return k, nil
}

func (k *fateKernel) Identify(p pidprobe.Process) (_ pidprobe.Process, err error) {
	k.host.locked(func() {
		if found := k.processes[p.PID]; found == nil || found.dead {
			err = pidprobe.ErrDead
		}
	})
	return p, err
}

func (k *fateKernel) Watch(p pidprobe.Process) error {
	k.host.locked(func() {
		k.watched[p.PID] = p
		if k.processes[p.PID].dead {
			go k.report(p)
		}
	})
	return nil
}

func (k *fateKernel) Unwatch(p pidprobe.Process) { k.host.locked(func() { delete(k.watched, p.PID) }) }

func (k *fateKernel) Close() error { return nil }

// fateProcess is a process that runs a client. Goroutines cannot be stopped or killed. So they wait in
// awaitTurn whenever they use the kernel, and those of a dead process wait until the simulation is over.
type fateProcess struct {
	kernel *fateKernel
	pid    int32

	stopped chan struct{} // nil while it runs; closed when it continues
	dead    bool
	conns   []net.Conn

	ties          []*fateTie
	estate, child *fateGeneration // what a new child would inherit, and what its living child has; either may be nil
	atTurn        func()          // if not nil, it runs with f.mu whenever the process uses the kernel
}

// spawn needs f.mu. Its pids are above those of real processes, which a node would find in /proc.
func (k *fateKernel) spawn() *fateProcess {
	p := &fateProcess{kernel: k, pid: int32(1<<22 + 1 + len(k.processes))}
	k.processes[p.pid] = p
	return p
}

func (p *fateProcess) address() string {
	return fmt.Sprintf("%s:%d-%s", p.kernel.host, p.pid, p.kernel.boot.ID())
}

// awaitTurn returns when the process runs.
func (p *fateProcess) awaitTurn() {
	var stopped chan struct{}
	p.kernel.host.locked(func() {
		if p.atTurn != nil {
			p.atTurn()
		}
		stopped = p.stopped
	})
	if stopped != nil {
		select {
		case <-stopped:
		case <-p.kernel.host.ctx.Done():
		}
	}
}

// stop is SIGSTOP. Like resume and exit, it needs f.mu.
func (p *fateProcess) stop() {
	if p.stopped == nil {
		p.stopped = make(chan struct{})
	}
}

func (p *fateProcess) resume() {
	if p.stopped != nil && !p.dead {
		close(p.stopped)
		p.stopped = nil
	}
}

// exit is the kernel's work at the end of the process: it closes the connections, and tells the node.
func (p *fateProcess) exit() {
	p.stop()
	p.dead = true
	if p.pid%2 == 0 { // as with unread input
		p.kernel.host.net.Kill(p.address())
	}
	for _, c := range p.conns {
		_ = c.Close()
	}
	p.closeTies()
	if watched, ok := p.kernel.watched[p.pid]; ok {
		go p.kernel.report(watched)
	}
}

// client describes the process to package client. Its holds name the process holder.
func (p *fateProcess) client(holder *fateProcess) *clienthost.Process {
	k := p.kernel
	return &clienthost.Process{
		Host: k.host.name, Boot: k.boot.String(), PID: int(holder.pid), Start: 1, Dial: p.dial,
		Clock:   func() time.Duration { p.awaitTurn(); return k.uptime() },
		DialTie: p.dialTie, NewEstate: func() tie.Estate { return fateEstate{p} },
	}
}

// servers is the list in the host's client.toml.
func (h *fateHost) servers() (list []string) {
	if h.kind != deskHost {
		list = append(list, fateSocket)
	}
	for _, s := range h.hostsOf(serverHost) {
		list = append(list, s.address)
	}
	return list
}

// serverAt returns the host of an entry of that list.
func (h *fateHost) serverAt(server string) *fateHost {
	if server == fateSocket {
		return h
	}
	return h.hosts[slices.IndexFunc(h.hosts, func(s *fateHost) bool { return s.address == server })]
}

func (p *fateProcess) dial(ctx context.Context, server string) (net.Conn, error) {
	p.awaitTurn()
	h := p.kernel.host
	c, err := h.net.Dial(ctx, p.address(), simPort(h.serverAt(server).name))
	if err != nil {
		return nil, err
	}
	h.locked(func() {
		p.conns = append(p.conns, c)
		if p.dead && h.ctx.Err() == nil {
			_ = c.Close()
		}
	})
	return &fateConn{c, p}, nil
}

// fateConn is a connection that stands still with its process.
type fateConn struct {
	net.Conn
	process *fateProcess
}

func (c *fateConn) NetConn() net.Conn { return c.Conn }

func (c *fateConn) Read(b []byte) (int, error) {
	defer c.process.awaitTurn()
	return c.Conn.Read(b)
}

func (c *fateConn) Write(b []byte) (int, error) {
	c.process.awaitTurn()
	return c.Conn.Write(b)
}

func (c *fateConn) Close() error {
	c.process.awaitTurn()
	return c.Conn.Close()
}
