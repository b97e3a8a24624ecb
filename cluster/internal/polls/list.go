package polls

import (
	"net/netip"
	"slices"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/liveness"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/rules/ident"
)

// scan reads the whole table when the leader's term begins. It does so again after nodes have
// disconnected, but at most once in ScanEvery.
func (p *Polls) scan() {
	lost := p.Lost()
	p.mu.Lock()
	due := p.scanned.IsZero() || lost != p.lost && time.Since(p.scanned) >= ScanEvery
	if due {
		p.filled, p.scanned, p.lost = false, time.Now(), lost
	}
	p.mu.Unlock()
	if !due {
		return
	}
	var list []liveness.Hold
	table := p.Table()
	for _, h := range table.Holds() {
		if h.Autounlock && p.shouldPoll(h.Process) {
			list = append(list, liveness.Hold{Process: h.Process, Fence: h.Fence})
		}
	}
	for _, w := range table.Waits() {
		if w.Request.Autounlock && p.shouldPoll(w.Request.Process) {
			list = append(list, liveness.Hold{Process: w.Request.Process, QueueNumber: w.QueueNumber})
		}
	}
	p.fill(list)
}

// fill adds the holds and waiters that a scan has found. Events that came during the scan are
// applied afterwards, so the last event of each hold and waiter decides.
func (p *Polls) fill(list []liveness.Hold) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, c := range list {
		if c.Fence != 0 {
			p.addFence(c.Process, c.Fence)
		} else {
			p.addWaiter(c.Process, c.QueueNumber)
		}
	}
	p.filled = true
	p.follow(p.backlog)
	p.backlog = nil
	if p.asked {
		return
	}
	// No question has been sent yet, so no answer can be about an earlier process with the same
	// pid. An answer may therefore end the holds and waiters in the list at once, even if the leader
	// has known them for less than pollFresh. Without this exception, each new leader would wait for
	// pollFresh again. If leaders changed faster than that, the holds would never end.
	for _, t := range p.ring {
		if boot := ident.ParseBoot(t.process.Boot); !boot.IsZero() && !boot.ByName() {
			// The exception does not apply to a process with a boot id. Its hold may have an anchor at
			// a node that has not connected to the new leader yet. Waiting for pollFresh gives that
			// node more time to connect.
			continue
		}
		for f := range t.fences {
			t.fences[f] = time.Time{}
		}
		for k := range t.queueNumbers {
			t.queueNumbers[k] = time.Time{}
		}
	}
}

// Note updates the list of processes from the table's events.
func (p *Polls) Note(events []schema.Event) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.filled {
		p.backlog = append(p.backlog, events...)
		return
	}
	p.follow(events)
}

func (p *Polls) follow(events []schema.Event) {
	for _, e := range events {
		switch e.Kind {
		case schema.EventQueued:
			if e.Autounlock {
				p.addWaiter(e.Process, e.QueueNumber)
			}
		case schema.EventGranted:
			p.dropWaiter(e.QueueNumber)
			if e.Autounlock {
				p.addFence(e.Process, e.Fence)
			}
		case schema.EventRenewed:
			p.dropFence(e.Fence)
			p.dropWaiter(e.QueueNumber)
			if e.Autounlock && e.Fence != 0 {
				p.addFence(e.Process, e.Fence)
			} else if e.Autounlock {
				p.addWaiter(e.Process, e.QueueNumber)
			}
		case schema.EventReleased, schema.EventSuspended:
			p.dropFence(e.Fence)
		case schema.EventWithdrawn:
			p.dropWaiter(e.QueueNumber)
		case schema.EventSuperseded:
			if e.Cause == schema.CauseOwner {
				p.dropWaiter(e.QueueNumber)
			}
		}
	}
}

// askable reports whether a pidstatd on another host may know a process by this pid.
func (p *Polls) askable(q schema.Process) bool {
	boot, here := ident.ParseBoot(q.Boot), ident.ParseBoot(p.Liveness.Place().Boot)
	return q.PID > 0 && q.Host != "" && (boot.ByName() || !boot.InContainer() && !boot.SameKernel(here))
}

// shouldPoll reports whether a process belongs in the list.
func (p *Polls) shouldPoll(q schema.Process) bool {
	return p.askable(q) && !p.Liveness.Watches().Has(q) && !p.Watched(q)
}

// process finds or adds a process. It returns nil if the leader does not ask about that
// process.
func (p *Polls) process(q schema.Process) *polled {
	if t := p.all[q]; t != nil || !p.shouldPoll(q) {
		return t
	}
	h := p.host(q)
	if h == nil {
		return nil
	}
	t := &polled{
		process: q, host: h, ringIndex: len(p.ring),
		fences: make(map[schema.Fence]time.Time), queueNumbers: make(map[schema.QueueNumber]time.Time),
		dead: make(map[netip.Addr]time.Time),
	}
	p.all[q] = t
	p.ring = append(p.ring, t)
	p.pids[q.PID] = append(p.pids[q.PID], t)
	return t
}

func (p *Polls) addFence(q schema.Process, f schema.Fence) {
	if t := p.process(q); t != nil && p.fences[f] != t {
		p.dropFence(f)
		t.fences[f] = time.Now()
		p.fences[f] = t
	}
}

func (p *Polls) addWaiter(q schema.Process, k schema.QueueNumber) {
	if t := p.process(q); t != nil && p.queueNumbers[k] != t {
		p.dropWaiter(k)
		t.queueNumbers[k] = time.Now()
		p.queueNumbers[k] = t
	}
}

func (p *Polls) dropFence(f schema.Fence) {
	if t := p.fences[f]; t != nil {
		delete(p.fences, f)
		delete(t.fences, f)
		p.dropIfUnused(t)
	}
}

func (p *Polls) dropWaiter(k schema.QueueNumber) {
	if t := p.queueNumbers[k]; t != nil {
		delete(p.queueNumbers, k)
		delete(t.queueNumbers, k)
		p.dropIfUnused(t)
	}
}

// dropIfUnused forgets a process that has no holds or waiters left.
func (p *Polls) dropIfUnused(t *polled) {
	if len(t.fences)+len(t.queueNumbers) > 0 {
		return
	}
	delete(p.all, t.process)
	p.leaveRing(t)
	pid := t.process.PID
	p.pids[pid] = slices.DeleteFunc(p.pids[pid], func(u *polled) bool { return u == t })
	if len(p.pids[pid]) == 0 {
		delete(p.pids, pid)
	}
	p.leaveHost(t)
}
