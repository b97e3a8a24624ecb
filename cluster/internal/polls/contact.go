package polls

import (
	"net/netip"
	"slices"
	"time"

	"github.com/lockerd/lockerd/fsm/schema"
)

// Contact says whether a host's pidstatd answers. It is zero if the leader does not ask that host.
type Contact struct {
	Since time.Time     // when the host came into the list
	Heard time.Time     // the last answer, or zero
	Round time.Duration // how long it takes at least to ask about all processes of all hosts
}

// Contact describes the pidstatd that answers for the processes of an origin.
func (p *Polls) Contact(o schema.Origin) Contact {
	p.mu.Lock()
	defer p.mu.Unlock()
	h := p.hosts[o.Host]
	if h == nil || h.ambiguous() || !p.askable(schema.Process{Host: o.Host, Boot: o.Boot, PID: 1}) {
		return Contact{}
	}
	return Contact{Since: h.since, Heard: h.heard, Round: time.Duration(len(p.ring)) * Gap}
}

// noteAnswer notes any answer of the pidstatd at an address.
func (p *Polls) noteAnswer(at netip.Addr, pid int32) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, t := range p.pids[pid] {
		if slices.Contains(t.host.addrs, at) {
			t.host.heard = time.Now()
		}
	}
}
