package polls

import (
	"time"

	"github.com/lockerd/lockerd/fsm/schema"
)

// A process rests outside the ring if its holds are all overdue, and its host has long been quiet. Such holds
// block nobody, and the hosts that have vanished from a farm would crowd out the others.

const (
	siftEvery = 5 * time.Second
	restAfter = time.Minute
	maxRoused = 8 // how many processes that could rest are asked about anyway, until the next sift

	resting = -1 // in polled.ringIndex
)

// sift decides anew which processes rest.
func (p *Polls) sift() {
	if p.Overdue == nil || time.Since(p.sifted) < siftEvery {
		return
	}
	p.sifted = time.Now()
	p.mu.Lock()
	few := len(p.all) <= maxRoused && len(p.all) == len(p.ring)
	p.mu.Unlock()
	if few {
		return
	}
	overdue := p.Overdue()
	p.mu.Lock()
	defer p.mu.Unlock()
	quietSince := p.sifted.Add(-restAfter - time.Duration(len(p.all))*Gap)
	roused := 0
	for _, t := range p.all { // the map's random order lets all take turns
		mayRest := t.host.since.Before(quietSince) && t.host.heard.Before(quietSince) && t.hasOnly(overdue)
		if mayRest && roused == maxRoused {
			p.leaveRing(t)
			continue
		}
		if mayRest {
			roused++
		}
		if t.ringIndex == resting {
			t.ringIndex, p.ring = len(p.ring), append(p.ring, t)
		}
	}
}

func (t *polled) hasOnly(overdue map[schema.Fence]bool) bool {
	for f := range t.fences {
		if !overdue[f] {
			return false
		}
	}
	return len(t.queueNumbers) == 0
}

func (p *Polls) leaveRing(t *polled) {
	if t.ringIndex == resting {
		return
	}
	last := p.ring[len(p.ring)-1]
	p.ring[t.ringIndex], last.ringIndex = last, t.ringIndex
	p.ring[len(p.ring)-1] = nil
	p.ring, t.ringIndex = p.ring[:len(p.ring)-1], resting
}
