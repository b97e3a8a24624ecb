package simulation

import (
	"context"
	"fmt"
	"net"
	"os"
	"regexp"
	"slices"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/cluster"
	"github.com/lockerd/lockerd/cluster/internal/liveness"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/conn/clienthost"
	"github.com/lockerd/lockerd/internal/conn/tie"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/host/pidfd"
	"github.com/lockerd/lockerd/internal/rules/ident"
	"github.com/lockerd/lockerd/pidprobe"
)

// fateKernel is one boot of a host. It is the Processes of the host's node.
type fateKernel struct {
	liveness.PIDsOnly
	host      *fateHost
	boot      ident.Boot
	booted    time.Time
	processes map[int32]*fateProcess

	watched []pidprobe.Process // a node may watch one pid under several keys
	report  func(pidprobe.Process)
}

// clockStep keeps a slow clock from causing ever shorter sleeps.
const clockStep = 20 * time.Millisecond

// uptime reads the holders' clock.
func (k *fateKernel) uptime() time.Duration {
	return time.Minute + time.Duration(float64(time.Since(k.booted))*k.host.rate).Round(clockStep)
}

// timeOf returns a moment at which the holders' clock has reached a reading.
func (k *fateKernel) timeOf(uptime time.Duration) time.Time {
	return k.booted.Add(time.Duration(float64(uptime-time.Minute+clockStep) / k.host.rate))
}

// hasEnded needs f.mu, like halt and processOf.
func (k *fateKernel) hasEnded(pid int32) bool {
	p := k.processes[pid]
	return p == nil || p.dead
}

// halt ends all processes, and closes no connection in order.
func (k *fateKernel) halt() {
	for _, p := range k.processes {
		if !p.dead || p.child != nil {
			p.resetConns()
			for _, t := range p.ties {
				t.reset()
			}
		}
		p.stop()
		p.dead, p.child = true, nil
	}
}

// processOf returns the process that the table names, or nil.
func (f *fates) processOf(p schema.Process) *fateProcess {
	if k := f.kernels[p.Origin().BootID()]; k != nil {
		return k.processes[p.PID]
	}
	return nil
}

func (k *fateKernel) open(dead func(pidprobe.Process), _ func(error)) (cluster.Processes, error) {
	k.host.locked(func() { k.report, k.watched = dead, nil })
	return k, nil
}

func (k *fateKernel) Identify(p pidprobe.Process) (_ pidprobe.Process, err error) {
	k.host.locked(func() {
		if k.hasEnded(p.PID) {
			err = pidprobe.ErrDead
		}
	})
	return p, err
}

func (k *fateKernel) Watch(p pidprobe.Process) error {
	k.host.locked(func() {
		if !slices.Contains(k.watched, p) {
			k.watched = append(k.watched, p)
		}
		if k.processes[p.PID].dead {
			go k.report(p)
		}
	})
	return nil
}

func (k *fateKernel) Unwatch(p pidprobe.Process) {
	k.host.locked(func() {
		k.watched = slices.DeleteFunc(k.watched, func(key pidprobe.Process) bool { return key == p })
	})
}

// WatchExit is PIDFD_INFO_EXIT, which knows nothing of a process that was reaped before.
func (k *fateKernel) WatchExit(p pidprobe.Process) liveness.Exit {
	var exit fateExit
	k.host.locked(func() {
		if !k.hasEnded(p.PID) {
			exit.process = k.processes[p.PID]
			exit.process.hasPidfd = true
		}
	})
	return exit
}

// closePidfds follows the death of the node. It needs f.mu.
func (k *fateKernel) closePidfds() {
	for _, p := range k.processes {
		p.hasPidfd = p.hasPidfd && p.dead
	}
}

type fateExit struct{ process *fateProcess } // nil if the kernel does not tell

func (e fateExit) Outcome(time.Duration) (outcome pidfd.Outcome) {
	if p := e.process; p != nil {
		p.kernel.host.locked(func() { outcome = p.outcome() })
	}
	return outcome
}

func (fateExit) Close() {}

// outcome needs f.mu.
func (p *fateProcess) outcome() pidfd.Outcome {
	switch {
	case !p.dead:
		return pidfd.Unknown
	case p.exitsWell:
		return pidfd.Clean
	}
	return pidfd.Unclean
}

func (*fateKernel) KnowsNamespaces() bool { return true }

func (k *fateKernel) Close() error { return nil }

// fateProcess is a process that runs a client. Goroutines cannot be stopped or killed. So they wait in
// awaitTurn whenever they use the kernel, and those of a dead process wait until the simulation is over.
type fateProcess struct {
	away atomic.Pointer[locker.Locker] // has the note that the call of this lockersh is away

	kernel *fateKernel
	pid    int32
	job    *fateJob
	login  string

	namespace   string // see origin
	isFirst     bool   // of its namespace
	observation observation
	doubted     timeline // that observation was not clear
	searches    int      // calls of Locate
	unfound     bool     // the node's latest search for the living process has failed

	stopped   chan struct{} // nil while it runs; closed when it continues
	dead      bool
	died      time.Time // by exit
	exitsWell bool      // with status 0
	hasPidfd  bool      // a node has asked in time how it will end
	conns     []net.Conn
	dials     int
	stops     int // how many faults have stopped it
	noSockets int // how many faults keep it from opening a connection

	ties               []*fateTie
	hasHungUp          bool            // it has closed its other connections too
	stolenAt           time.Time       // when the program has first closed its ties
	inheritance, child *fateGeneration // what a new child would inherit, and what its living child has; either may be nil
}

// spawn needs f.mu. Its pids are above those of real processes, which a node would find in /proc.
func (k *fateKernel) spawn(j *fateJob) *fateProcess {
	p := &fateProcess{kernel: k, pid: int32(1<<22 + 1 + len(k.processes)), job: j, login: j.user(), namespace: j.namespace()}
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
		switch j := p.job; {
		case !p.runs():
		case j.granted && j.began.IsZero():
			j.pass("call", "starting")
		default:
			j.pass("call")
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

// stop is SIGSTOP. Like exit, it needs f.mu, and accepts a nil process.
func (p *fateProcess) stop() (resume func()) {
	if !p.lives() {
		return func() {}
	}
	p.stops++
	if p.stops == 1 {
		p.stopped = make(chan struct{})
	}
	return func() {
		p.stops--
		if p.stops == 0 {
			close(p.stopped)
			p.stopped = nil
		}
	}
}

func (p *fateProcess) stands() bool { return p.lives() && !p.runs() }

func (p *fateProcess) resetConns() {
	for _, c := range p.conns {
		p.kernel.host.net.Kill(c.LocalAddr().String())
	}
}

// lives accepts a nil process.
func (p *fateProcess) lives() bool { return p != nil && !p.dead }

func (p *fateProcess) runs() bool { return p.lives() && p.stopped == nil }

// exit is the kernel's work at the end of the process: it closes the connections, and tells the node.
// It accepts a nil process, and one that has ended.
func (p *fateProcess) exit() {
	if !p.lives() {
		return
	}
	p.stop()
	p.dead, p.died = true, time.Now()
	if p.job.plan.dice%2 == 0 { // as with unread input
		p.resetConns()
	}
	for _, c := range p.conns {
		_ = c.Close()
	}
	p.closeTies()
	for _, key := range p.kernel.watched {
		if key.PID == p.pid {
			go p.kernel.report(key)
		}
	}
}

// client describes the process to package locker. Its holds name the process holder.
func (p *fateProcess) client(holder *fateProcess) *clienthost.Process {
	k := p.kernel
	return &clienthost.Process{
		Host: k.host.name, Boot: p.origin().String(), PID: int(holder.pid), Start: 1, Login: p.login, Dial: p.dial,
		Clock:   func() time.Duration { p.awaitTurn(); return k.uptime() },
		DialTie: p.dialTie, NewInheritance: func() tie.Inheritance { return fateInheritance{p} }, Ended: p.wouldReport,
		Sole: p.soleTies(),
	}
}

// wouldReport says whether a waiter sends DEAD_PID. The simulation has no list of members, from which a server learns that
// it must leave such a report to the host's node. So only the waiters on desks send one.
func (p *fateProcess) wouldReport(pid int) (ended bool) {
	p.awaitTurn()
	h := p.kernel.host
	h.locked(func() { ended = h.kind == deskHost && p.kernel.hasEnded(int32(pid)) })
	return ended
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
	h, from, refused := p.kernel.host, "", false
	anchor, _ := ctx.Value(anchorKey{}).(*fateAnchor)
	var w *way
	p.do(func() {
		if anchor != nil && h.node != nil { // a real server would name the ports of that node
			server = fateSocket
		}
		p.dials++
		w = p.job.openWay(p, h.serverAt(server))
		from, refused = fmt.Sprint(p.address(), "-", p.dials), p.noSockets > 0 && h.ctx.Err() == nil
		p.introduce(from, w.to)
	})
	var c net.Conn
	err := error(syscall.EMFILE)
	if !refused {
		c, err = h.net.Dial(ctx, from, simPort(w.to.name))
	}
	if err != nil {
		h.locked(func() { w.closed = true })
		return nil, err
	}
	var node *simNode
	h.locked(func() {
		p.conns, node = append(p.conns, c), h.lastNode
		if p.dead && h.ctx.Err() == nil {
			_ = c.Close()
		}
	})
	return &fateConn{Conn: c, process: p, way: w, anchor: anchor, node: node}, nil
}

// fateConn is a connection that blocks while its process is stopped.
type fateConn struct {
	net.Conn
	process *fateProcess
	way     *way
	anchor  *fateAnchor // nil unless the connection may become one
	node    *simNode    // of its own host, when it was opened
	copied  bool        // it has become the anchor, so Close leaves it open
}

func (c *fateConn) NetConn() net.Conn { return c.Conn }

func (c *fateConn) Read(b []byte) (int, error) {
	defer c.process.awaitTurn()
	defer c.process.kernel.host.lag()
	return c.Conn.Read(b)
}

var verbOfMessage = regexp.MustCompile(`(?m)^[A-Z_]+`)

func (c *fateConn) Write(b []byte) (int, error) {
	p, verb := c.process, string(verbOfMessage.Find(b))
	p.do(func() {
		p.job.lastConn = c.Conn
		p.job.noteAccess(verb, p.kernel.host.callerAt(c.LocalAddr()))
		p.job.pass("before-message", "before-"+verb)
	})
	p.awaitTurn()
	defer p.kernel.host.locked(func() {
		j := p.job
		j.releases = j.releases || verb == "UNLOCK" && !j.began.IsZero()
		j.pass("after-message", "after-"+verb)
	})
	return c.Conn.Write(b)
}

func (c *fateConn) Close() error {
	c.process.awaitTurn()
	c.process.kernel.host.locked(func() { c.way.closed = true })
	if c.copied {
		return c.SetReadDeadline(time.Now()) // this ends the client's reader
	}
	return c.Conn.Close()
}

// fateAnchor is a connection to the node that outlasts the process which has opened it.
type fateAnchor struct {
	net.Conn
	owner     *fateProcess // nil when that process has closed its copy
	node      *simNode
	inherited bool // the processes of the command have copies
}

func (a *fateAnchor) isWatched() bool { return a.node != nil && !latch(a.node.dead).isSet() }

// anchorKey marks the context of a request for an anchor. Its value is the *fateAnchor.
type anchorKey struct{}

// File is the client's dup(2) for an anchor.
func (c *fateConn) File() (*os.File, error) {
	p := c.process
	p.do(func() {
		c.copied, c.anchor.Conn, c.anchor.owner, c.anchor.node = true, c.Conn, p, c.node
		p.conns = slices.DeleteFunc(p.conns, func(other net.Conn) bool { return other == c.Conn })
		p.job.anchors = append(p.job.anchors, c.anchor)
	})
	return nil, nil
}
