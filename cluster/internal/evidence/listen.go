package evidence

import (
	"slices"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/hosts"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
)

// A silent or unwatched hold is marked within 15 s. Hosts without a node are marked later if the leader polls many
// processes at pidstatds: 1 s later for every 50 processes.

// sampleSize is how many holders of an origin a round looks at. Before a boot is declared over, the
// leader looks at as many as one question can name.
const sampleSize = 8

// An Inquiry looks for signs of life from boots without a connected node.
type Inquiry struct {
	Holds   []*schema.Hold
	Origins []schema.Origin

	subjects []*boot // all that it was about, also the connected ones
	samples  map[*boot][]*schema.Hold
	sought   []*boot   // in the order of Output.Sought
	asked    time.Time // when the latest question went out; the ages in its answer count from here
}

// inquire begins an inquiry. For each origin, it takes up to limit attended holds, and as many others.
func (s *step) inquire(boots []*boot, limit int) {
	q := &Inquiry{subjects: boots, samples: make(map[*boot][]*schema.Hold), asked: s.now}
	s.View(func(m *fsm.View) {
		for _, b := range boots {
			if b.connected {
				continue
			}
			for _, u := range b.Tallies {
				q.samples[b] = append(q.samples[b], sample(m, u, limit)...)
				q.Origins = append(q.Origins, u.Origin)
			}
			q.Holds = append(q.Holds, q.samples[b]...)
		}
	})
	s.out.Inquiry = q
}

func sample(m *fsm.View, u schema.Tally, limit int) (holds []*schema.Hold) {
	attended, others := min(u.Attended, limit), min(u.Holds-u.Attended, limit)
	for h := range m.HoldsFrom(u.Origin) {
		left := &others
		if h.Attended() {
			left = &attended
		}
		if *left > 0 {
			holds, *left = append(holds, h), *left-1
		}
		if attended+others == 0 {
			break
		}
	}
	return holds
}

// HoldersHeard says how long ago each connected holder has spoken to its node. One broken link can hide
// a host from the leader alone. So the step sets Sought, for the boots that have not just spoken.
type HoldersHeard struct {
	Inquiry *Inquiry
	Ages    map[schema.Fence]time.Duration
}

func (e HoldersHeard) apply(s *step) {
	q := e.Inquiry
	for _, b := range q.subjects {
		if b.connected {
			continue
		}
		b.hearHolders(q.samples[b], e.Ages, q.asked)
		if (len(b.Tallies) > 0 || b.Record.Node) && s.since(b.heard()) >= silentAfter/2 {
			q.sought = append(q.sought, b)
			s.out.Sought = append(s.out.Sought, b.describe(q.samples[b]))
		}
	}
	q.asked = s.now
}

// hearHolders takes a message to a node as a sign of life, and also the request for a new hold. The grant
// itself is no sign: a waiter's turn also comes after its host has died.
func (b *boot) hearHolders(holds []*schema.Hold, ages map[schema.Fence]time.Duration, asked time.Time) {
	known := b.newest
	for _, h := range holds {
		if age, ok := ages[h.Fence]; ok {
			b.holder = latest(b.holder, asked.Add(-age))
		}
		if known != 0 && h.Fence > known {
			b.holder = latest(b.holder, asked.Add(-time.Duration(h.Waited)*time.Millisecond))
		}
		b.newest = max(b.newest, h.Fence)
	}
}

func (b *boot) describe(holds []*schema.Hold) hosts.Sought {
	sought := hosts.Sought{Origins: b.Origins()}
	if !slices.Contains(sought.Origins, b.Record.Origin) {
		sought.Origins = append(sought.Origins, b.Record.Origin)
	}
	for _, h := range holds {
		sought.Fences = append(sought.Fences, h.Fence)
	}
	return sought
}

// ServersHeard has what the servers know of the sought boots.
type ServersHeard struct {
	Inquiry *Inquiry
	Signs   []hosts.Sign
}

func (e ServersHeard) apply(*step) {
	for _, sign := range e.Signs {
		if sign.Host < 0 || sign.Host >= len(e.Inquiry.sought) {
			continue
		}
		switch b, at := e.Inquiry.sought[sign.Host], e.Inquiry.asked.Add(-sign.Age); sign.Voice {
		case hosts.VoiceNode:
			b.node, b.elsewhere = latest(b.node, at), latest(b.elsewhere, at)
		case hosts.VoiceWaiter:
			b.waiter = latest(b.waiter, at)
		case hosts.VoiceTie:
			b.tie = latest(b.tie, at)
		default:
			b.holder = latest(b.holder, at)
		}
	}
}
