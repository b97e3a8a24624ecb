package cluster

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/internal/tie"
)

// fateGrace is the nodes' HangupGrace.
const fateGrace = 3 * time.Second

// residentJob is a program that holds its lock until it is killed.
var residentJob = &holderKind{name: "resident", library: true, endless: true}

// fateTie is a socket that a process and its child may share. A family holds its mutex while it writes or
// closes, so only Read stands still with the process.
type fateTie struct {
	net.Conn
	process *fateProcess

	whole  bool     // by its last line
	seenBy *simNode // the node that has read its orderly close
	stolen bool     // the program has closed its descriptor, and the library does not know that
}

func (p *fateProcess) dialTie(ctx context.Context, server string) (net.Conn, error) {
	p.awaitTurn()
	h, t := p.kernel.host, &fateTie{process: p}
	var from string
	h.locked(func() {
		from = fmt.Sprintf("%s-tie%d", p.address(), len(h.ties))
		if server == fateSocket {
			from += "-local"
		}
		h.ties[from] = t
	})
	c, err := h.net.Dial(ctx, from, simPort(h.serverAt(server).name))
	if err != nil {
		return nil, err
	}
	h.locked(func() {
		t.Conn, p.ties = c, append(p.ties, t)
		if p.dead && h.ctx.Err() == nil {
			t.reset()
		}
	})
	return t, nil
}

func (t *fateTie) reset() { t.process.kernel.host.net.Kill(t.LocalAddr().String()) }

func (t *fateTie) Read(b []byte) (int, error) {
	defer t.process.awaitTurn()
	n, err := t.Conn.Read(b)
	f, stolen := t.process.kernel.host, false
	f.locked(func() { stolen = t.stolen })
	if stolen {
		<-f.ctx.Done()
	}
	return n, err
}

// ifAlive does nothing for a dead process or a stolen tie, until the simulation is over.
func (t *fateTie) ifAlive(do func()) {
	f := t.process.kernel.host
	f.locked(func() {
		if !t.process.dead && !t.stolen || f.ctx.Err() != nil {
			do()
		}
	})
}

func (t *fateTie) Write(b []byte) (n int, err error) {
	n = len(b)
	t.ifAlive(func() {
		t.whole = string(b) == "whole\n"
		n, err = t.Conn.Write(b)
	})
	return n, err
}

func (t *fateTie) Close() error {
	t.ifAlive(func() {
		t.reset()
		_ = t.Conn.Close()
	})
	return nil
}

// closeTies closes the ties that no living process has. It needs f.mu.
func (p *fateProcess) closeTies() {
	for _, t := range p.ties {
		if p.dead && (p.child == nil || !slices.Contains(p.child.ties, net.Conn(t))) {
			_ = t.Conn.Close()
		}
	}
}

// tieListener lets a node tell ties from other connections.
type tieListener struct {
	net.Listener
	fates *fates
	node  *simNode
}

func (l tieListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err == nil && strings.Contains(c.RemoteAddr().String(), "-tie") {
		c = acceptedTie{c, l}
	}
	return c, err
}

type acceptedTie struct {
	net.Conn
	at tieListener
}

func (c acceptedTie) NetConn() net.Conn { return c.Conn }

func (c acceptedTie) Direct() bool { return !strings.HasSuffix(c.RemoteAddr().String(), "-local") }

func (c acceptedTie) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if f := c.at.fates; errors.Is(err, io.EOF) {
		f.locked(func() { f.ties[c.RemoteAddr().String()].seenBy = c.at.node })
	}
	return n, err
}

// fateGeneration is what a child inherits now.
type fateGeneration struct {
	process *fateProcess
	ties    []net.Conn
}

// fateEstate is the tie.Estate of a process.
type fateEstate struct{ *fateProcess }

func (e fateEstate) Offer(ties []net.Conn) (tie.Generation, error) {
	g := &fateGeneration{e.fateProcess, ties}
	e.kernel.host.locked(func() { e.estate = g })
	return g, nil
}

func (e fateEstate) Withdraw() { e.kernel.host.locked(func() { e.estate = nil }) }

func (g *fateGeneration) Lives() (lives bool) {
	g.process.kernel.host.locked(func() { lives = g.process.estate == g || g.process.child == g })
	return lives
}

func (g *fateGeneration) Close() {}

// endChild needs f.mu.
func (p *fateProcess) endChild() {
	p.child = nil
	p.closeTies()
	p.job.update()
}

// startChild needs f.mu too.
func (p *fateProcess) startChild() {
	if p.job.holds() && p.lives() {
		p.child = p.estate
	}
}

// killParent is SIGKILL for a program, but not for its child. It needs f.mu.
func (j *fateJob) killParent() {
	j.cutShort = true
	j.exit(j.wrapper)
}

// act adds a line to the story of a job, and runs do with f.mu.
func (j *fateJob) act(what string, do func()) {
	j.host.locked(func() {
		j.host.noteLocked(j.lock, "%s %s", j, what)
		do()
	})
}

// killProgram kills a program on a desk: in the middle of its request, or after restarts of servers, and
// perhaps before its child. Its lock must come free with the last of the two, and no earlier.
func (f *fates) killProgram() {
	f.excuse(excuses{leases: true})
	j := f.startJob(residentJob, "resident", pickOne(f.rng, f.hostsOf(deskHost)), nil, f.rng)
	p, act := j.wrapper, j.act
	if f.chance(3) {
		turns := 1 + f.rng.IntN(30)
		act(fmt.Sprint("will be killed at its system call ", turns), func() {
			p.atTurn = func() {
				turns--
				if turns == 0 {
					j.kill()
				}
			}
		})
	}
	time.Sleep(time.Second)
	act("has got so far", func() { p.atTurn = nil })
	if !f.chance(3) {
		act("starts a child, if it holds its lock", p.startChild)
	}
	servers := f.hostsOf(serverHost)
	f.rng.Shuffle(len(servers), func(a, b int) { servers[a], servers[b] = servers[b], servers[a] })
	restarts := f.rng.IntN(len(servers) + 1)
	time.Sleep(2 * time.Second)
	for i, s := range servers[:restarts] {
		if f.chance(5) {
			act("loses its child", p.endChild)
		}
		if i == restarts-1 && f.chance(2) {
			act("is stopped", j.stop)
		}
		s.killNode()
		time.Sleep(f.within(0, 2*time.Second))
		s.startNode()
		time.Sleep(f.within(4*time.Second, 5*time.Second))
	}
	hasChild := false
	act("is killed", func() {
		hasChild = p.child != nil
		j.killParent()
	})
	expect := func(limit time.Duration, wrong string, ok func(*fsm.Hold) bool) {
		f.await(limit, func(held map[*fateJob]*fsm.Hold) complaint {
			if ok(held[j]) {
				return complaint{}
			}
			return complaint{j.lock, fmt.Sprint(j, wrong)}
		})
	}
	if hasChild {
		time.Sleep(settleTime)
		expect(settleTime, " has a child, but its hold is gone or does not say so", func(h *fsm.Hold) bool { return h != nil && h.KeptForChild() })
		act("loses its child", p.endChild)
	}
	if !hasChild || restarts < len(servers) { // otherwise the child has had no tie
		expect(settleTime, " has ended, but keeps its lock", func(h *fsm.Hold) bool { return h == nil })
	}
}

// outliveProgram kills a tied program whose child works on. Nothing else runs on the host, so only the child's ties
// show that it lives. They must prevail against a waiter on that host, a pidstatd, lockctl forget, the power switch,
// and a node that returns.
func (f *fates) outliveProgram() {
	defer f.endTrial()
	h := pickOne(f.rng, f.hostsOf(agentHost, deskHost))
	f.excuse(excuses{mustNotStart: []*fateHost{h}})
	f.killJobsOn(h)
	h.killNode()
	j, next := f.startContest(residentJob, h)
	j.act("starts a child", j.wrapper.startChild)
	time.Sleep(2 * time.Second)
	j.act("is killed", j.killParent)
	if f.chance(2) {
		j.act("has a child that closes one of its ties", func() {
			j.wrapper.child.ties = j.wrapper.child.ties[1:]
			j.wrapper.closeTies()
		})
	}
	if f.chance(2) {
		neighbour := f.startTrial(standbyJob, h)
		time.Sleep(f.within(3*time.Second, 6*time.Second))
		neighbour.act("is killed", neighbour.kill)
	}
	time.Sleep(settleTime)
	f.note("", "an operator tries to forget %s", h)
	_, leader := f.leading()
	_, err := leader.Forget(f.ctx, api.ForgetRequest{Host: h.name}, "operator")
	if err == nil {
		f.locked(func() { f.failLocked(trialLock, "KILLED: %s is forgotten, although a tie is open", h) })
	}
	if h.kind == agentHost && f.term < shippedTerm {
		time.Sleep(f.powerOffAfter())
	}
	if f.chance(2) {
		h.startNode()
		time.Sleep(5 * time.Second)
	}
	j.act("loses its child", j.wrapper.endChild)
	f.awaitStart(next, settleTime)
}

// stealTies closes the ties behind the back of the library. It needs f.mu.
func (p *fateProcess) stealTies() {
	for _, t := range p.ties {
		t.stolen = true
		_ = t.Conn.Close()
	}
}

// closeTiesByMistake is a program that closes all its descriptors but those of its hold, and is stopped later.
// It has spoken since that close, so the close is no evidence of its end.
func (f *fates) closeTiesByMistake() {
	defer f.endTrial()
	j, _ := f.startContest(residentJob, pickOne(f.rng, f.hostsOf(deskHost)))
	j.act("closes the descriptors of its ties", j.wrapper.stealTies)
	time.Sleep(f.within(2*fateGrace, 4*fateGrace))
	j.act("is stopped", j.stop)
	time.Sleep(settleTime)
}

// breakUnwitnessed is an operator who frees the locks of programs on desks whose end no running node has seen.
func (f *fates) breakUnwitnessed() {
	f.breakNow(f.holdsWhere(func(j *fateJob, h *fsm.Hold) bool {
		seen := slices.ContainsFunc(j.wrapper.ties, func(t *fateTie) bool {
			return t.whole && t.seenBy != nil && slices.ContainsFunc(f.hosts, func(h *fateHost) bool { return h.node == t.seenBy })
		})
		onDesk := j.library && j.host.kind == deskHost && j.host.kernel == j.wrapper.kernel
		return onDesk && j.gone && h.ReturnBy() == 0 && !seen
	}))
}
