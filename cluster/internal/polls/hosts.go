package polls

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"time"

	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/rules/ident"
)

const (
	// A name is looked up again after lookupKeep, whether it was found or not. At most
	// maxLookups lookups run at a time, and each takes at most lookupLimit.
	lookupKeep  = 30 * time.Second
	lookupLimit = 30 * time.Second // a dead name server costs 5 s for each search domain
	maxLookups  = 8

	// maxRemotes limits the size of Polls.hosts. When this limit is reached, the leader does not
	// poll processes on any additional host.
	maxRemotes = 4096

	// nodeHostsKeep is how long the list of the nodes' hosts is used before it is read again.
	nodeHostsKeep = time.Second
)

// remoteHost is a host with processes to poll. Its name is the host name that their lock requests gave.
type remoteHost struct {
	name         string
	addrs        []netip.Addr
	until        time.Time      // when to look up again
	lookupQueued bool           // in Polls.lookupQueue, or being looked up
	boots        map[string]int // number of processes, by boot id
	processes    int
	since, heard time.Time // see Contact
}

// ambiguous reports whether the processes of this host name have different boot ids. The name then
// stands for two hosts, or for one host before and after a reboot. A pidstatd's answer could then
// be about the wrong host or boot.
func (h *remoteHost) ambiguous() bool { return len(h.boots) > 1 }

// host finds or adds the host of a process, and counts the process there. It returns nil if
// there are too many hosts.
func (p *Polls) host(q schema.Process) *remoteHost {
	h := p.hosts[q.Host]
	if h == nil {
		if len(p.hosts) >= maxRemotes {
			return nil
		}
		h = &remoteHost{name: q.Host, since: time.Now(), boots: make(map[string]int)}
		p.hosts[q.Host] = h
	}
	h.processes++
	if boot := q.Origin().BootID(); boot != "" {
		h.boots[boot]++
	}
	return h
}

// leaveHost removes a process from the counts of its host, and forgets a host without
// processes.
func (p *Polls) leaveHost(t *polled) {
	h := t.host
	if boot := t.process.Origin().BootID(); boot != "" {
		if h.boots[boot]--; h.boots[boot] == 0 {
			delete(h.boots, boot)
		}
	}
	if h.processes--; h.processes == 0 {
		delete(p.hosts, t.process.Host)
	}
}

// address returns the address of the pidstatd to ask about a process, and notes that the
// question is asked now. ok is false if no address is known, or if the host name is ambiguous.
func (p *Polls) address(q schema.Process) (at netip.Addr, ok bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	t := p.all[q]
	if t == nil || t.host.ambiguous() {
		return at, false
	}
	h := t.host
	if !time.Now().Before(h.until) {
		p.queueLookup(h)
	}
	if len(h.addrs) == 0 {
		return at, false
	}
	at = h.addrs[t.asks%len(h.addrs)]
	t.asks++
	p.asked = true
	t.asked = time.Now()
	return at, true
}

// queueLookup puts a host into the queue for lookups of addresses. A host with a node is never
// queued: its pidstatd is not asked, and there may be thousands of such hosts.
func (p *Polls) queueLookup(h *remoteHost) {
	if !h.lookupQueued {
		h.lookupQueued = true
		p.lookupQueue = append(p.lookupQueue, h)
	}
}

// startLookups starts the lookups in the queue, but not more than maxLookups at a time.
func (p *Polls) startLookups(ctx context.Context, run func(func())) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.lookupQueue) == 0 {
		return
	}
	if p.remote == nil {
		r, err := p.Open()
		if err != nil {
			if !p.failed {
				p.Log.Warn("cannot open a socket to ask pidstatds whether processes live; will retry", "error", err)
			}
			p.failed = true
			return
		}
		r.OnAnswer(p.noteAnswer)
		p.remote = r
	}
	for len(p.lookupQueue) > 0 && p.lookups < maxLookups {
		h := p.lookupQueue[0]
		p.lookupQueue = p.lookupQueue[1:]
		if p.hosts[h.name] == h {
			p.lookups++
			run(func() { p.lookup(ctx, h) })
		}
	}
}

// lookup finds the addresses of a host.
func (p *Polls) lookup(ctx context.Context, h *remoteHost) {
	limited, end := context.WithTimeout(ctx, lookupLimit)
	defer end()
	addrs, err := p.remote.Lookup(limited, h.name)
	if err != nil && ctx.Err() == nil {
		p.Log.Debug("cannot look up the address of a pidstatd's host", "host", h.name, "error", err)
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if missing := (*net.DNSError)(nil); err == nil || errors.Is(err, errThisHost) || errors.As(err, &missing) && missing.IsNotFound {
		h.addrs = addrs // after any other error, the last known addresses are the best guess
	}
	h.lookupQueued, h.until = false, time.Now().Add(lookupKeep)
	p.lookups--
}

// nodeHosts knows which hosts have a node of this cluster. It is used by one goroutine.
type nodeHosts struct {
	Config
	byLabel map[string][]string // host names, indexed by the part before the first dot
	at      time.Time
}

// hasNode reports whether a process is on a host that has a node of this cluster. The leader must
// not ask a pidstatd about such a process. A node counts while it is connected to the leader or alive
// in gossip. The node reports the end of the process itself, and only the node knows whether an anchor
// keeps the hold. Names are compared loosely (see ident.SameHost): if in doubt, it is safer not to ask a pidstatd.
func (m *nodeHosts) hasNode(q schema.Process) bool {
	if m.Watched(q) {
		return true
	}
	if now := time.Now(); m.byLabel == nil || now.Sub(m.at) >= nodeHostsKeep {
		m.at = now
		m.refresh()
	}
	label, _ := ident.SplitHost(q.Host)
	for _, name := range m.byLabel[label] {
		if ident.SameHost(name, q.Host) {
			return true
		}
	}
	return false
}

func (m *nodeHosts) refresh() {
	m.byLabel = make(map[string][]string)
	for _, name := range m.Hosts() {
		key, _ := ident.SplitHost(name)
		m.byLabel[key] = append(m.byLabel[key], name)
	}
}
