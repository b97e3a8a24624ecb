package simulation

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/lockerd/lockerd/internal/conn/tie"
)

// fateGrace is the nodes' HangupGrace.
const fateGrace = 3 * time.Second

// fateTie is a socket that a process and its child may share. A family holds its mutex while it writes or
// closes, so only Read stands still with the process.
type fateTie struct {
	net.Conn
	process *fateProcess

	node   *simNode // at its other end
	opened time.Time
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
		p.introduce(from, h.serverAt(server))
		if time.Since(p.job.task.asked) < tick { // the first request waits a moment for the ties
			p.job.openWay(p, h.serverAt(server)).closed = true
		}
	})
	c, err := h.net.Dial(ctx, from, simPort(h.serverAt(server).name))
	if err != nil {
		return nil, err
	}
	h.locked(func() {
		t.Conn, t.node, t.opened, p.ties = c, h.serverAt(server).node, time.Now(), append(p.ties, t)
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
	switch {
	case err != nil:
		return nil, err
	case strings.Contains(c.RemoteAddr().String(), "-tie"):
		return acceptedTie{c, l}, nil
	}
	return probedConn{c}, nil
}

// probedConn is a connection whose kernel answers a node's probes, as that of a waiter does.
type probedConn struct{ net.Conn }

func (c probedConn) NetConn() net.Conn { return c.Conn }
func (probedConn) Direct() bool        { return false }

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

// fateInheritance is the tie.Inheritance of a process.
type fateInheritance struct{ *fateProcess }

func (e fateInheritance) Offer(ties []net.Conn) (tie.Generation, error) {
	g := &fateGeneration{e.fateProcess, ties}
	e.kernel.host.locked(func() { e.inheritance = g })
	return g, nil
}

func (e fateInheritance) Withdraw() { e.kernel.host.locked(func() { e.inheritance = nil }) }

func (g *fateGeneration) Lives() (lives bool) {
	g.process.kernel.host.locked(func() { lives = g.process.inheritance == g || g.process.child == g })
	return lives
}

func (g *fateGeneration) Close() {}

// The functions below need f.mu.

func (p *fateProcess) startChild() (end func()) {
	p.child = cmp.Or(p.child, p.inheritance)
	return func() {
		p.child = nil
		p.closeTies()
	}
}

// childIsTied reports whether some node can still see the child of a program.
func (p *fateProcess) childIsTied() bool {
	return p.child != nil && slices.ContainsFunc(p.ties, func(t *fateTie) bool {
		open := !t.stolen && t.node != nil && !latch(t.node.dead).isSet() && p.kernel.host.anyCut.since(t.opened) == 0
		return open && slices.Contains(p.child.ties, net.Conn(t))
	})
}

// stealTies closes the ties behind the back of the library.
func (p *fateProcess) stealTies() {
	p.stolenAt = cmp.Or(p.stolenAt, time.Now())
	for _, t := range p.ties {
		t.stolen = true
		_ = t.Conn.Close()
	}
}

func (p *fateProcess) tiesStolen() bool {
	return !p.stolenAt.IsZero()
}

// endWasSeen reports whether a node that still runs has seen the end of a program and all its children.
func (p *fateProcess) endWasSeen() bool {
	return slices.ContainsFunc(p.ties, func(t *fateTie) bool { return t.whole && !t.stolen && t.seenBy != nil && !latch(t.seenBy.dead).isSet() })
}
