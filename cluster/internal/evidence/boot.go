package evidence

import (
	"slices"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/hosts"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
)

const (
	// RoundEvery is the time between two rounds. A round is Roster, the answers to its inquiry, Listened,
	// the answers about ties, and RoundEnds. The events of Forget and of the power switch must not fall into a round.
	RoundEvery = time.Second
	// silentAfter is longer than the restart of a node, and than two intervals between a holder's pings.
	silentAfter = 7 * time.Second
)

// boot is all that the leader knows of one boot.
type boot struct {
	hosts.Group
	listed    bool       // it has a node or claims; otherwise only its departure is left
	sleeps    bool       // see sleep.go
	departure *departure // nil while its node is connected, and for most boots without a node
	contact
}

// contact is what this leader has heard of a boot since the boot was listed.
type contact struct {
	connected bool
	since     time.Time       // when a round first saw the boot, or last saw it connected
	node      time.Time       // the last message of its node
	elsewhere time.Time       // the same, as other servers have told it
	waiter    time.Time       // the last sign of life from a waiter
	holder    time.Time       // the last sign of life from a holder
	tie       time.Time       // the last answer of its kernel on an open tie
	pidstatd  time.Time       // the last answer of its pidstatd
	newest    schema.Fence    // the highest fence in the samples so far
	polled    []schema.Origin // those of its origins for which the leader asks a pidstatd

	tried   time.Time // the end of the last attempt to switch it off
	crowded time.Time // when it was last one of too many hosts that are missing together
	note    string    // for schema.Host.Note
}

// heard returns the last sign of life from any source. Forget and the power switch both rely on it.
func (b *boot) heard() time.Time { return latest(b.node, b.programHeard(), b.pidstatd) }

// programHeard returns the last sign of life from a client on the host.
func (b *boot) programHeard() time.Time { return latest(b.holder, b.waiter, b.tie) }

// quiet returns for how long this leader has listened in vain.
func (s *step) quiet(b *boot) time.Duration { return s.since(latest(b.since, b.heard())) }

// Roster begins a round. It lists the connected nodes, and those that have just left. The Inquiry is
// about all other boots.
type Roster []hosts.Node

func (nodes Roster) apply(s *step) {
	s.nodes = slices.DeleteFunc(nodes, func(n hosts.Node) bool { return n.Place.Boot == "" || n.Record().Validate() != nil })
	var tallies []schema.Tally
	s.View(func(m *fsm.View) { tallies = s.awakeTallies(m) })
	s.lastRoster = s.now
	records, connected := s.describeNodes()
	before := s.listed
	s.listed = nil
	stays := make(map[*boot]bool, len(before))
	for _, g := range hosts.GroupsBy(records, tallies, func(r *schema.Host) bool { return connected[r.Origin] }) {
		stays[s.list(g, connected[g.Record.Origin])] = true
	}
	for _, b := range before {
		if !stays[b] {
			s.unlist(b)
		}
	}
	for _, n := range s.nodes {
		b := s.boots[n.Origin()]
		b.node = latest(b.node, n.Heard)
	}
	s.inquire(s.listed, sampleSize)
}

// describeNodes returns the records with what the nodes say of themselves, and the origins of the connected ones.
func (s *step) describeNodes() (schema.Hosts, map[schema.Origin]bool) {
	records, connected := make(map[schema.Origin]*schema.Host, len(s.records)), make(map[schema.Origin]bool, len(s.nodes))
	for _, r := range s.records {
		records[r.Origin] = r
	}
	// Several nodes may share an origin. The oldest connection describes it, so that its record is steady.
	slices.SortFunc(s.nodes, func(a, b hosts.Node) int { return b.Since.Compare(a.Since) })
	for _, n := range s.nodes {
		r, old := n.Record(), records[n.Origin()]
		if !n.Left || old == nil || !old.Node {
			r.Cloned = old != nil && old.Cloned
			records[r.Origin], connected[r.Origin] = r, !n.Left
		}
	}
	return sorted(records), connected
}

func (s *step) list(g *hosts.Group, connected bool) *boot {
	b := s.boots[g.Record.Origin]
	if b == nil {
		b = new(boot)
		s.boots[g.Record.Origin] = b
	}
	if !b.listed {
		b.contact = contact{since: s.now}
	}
	b.Group, b.listed, b.connected = *g, true, connected
	if connected {
		b.since, b.newest = s.now, 0
	}
	s.listed = append(s.listed, b)
	return b
}

func (s *step) unlist(b *boot) {
	b.listed, b.connected = false, false
	if b.departure == nil {
		delete(s.boots, b.Record.Origin)
	} else {
		b.Group = hosts.Group{Record: b.departure.record}
	}
}

// Poll says whether a pidstatd answers for an origin. It is zero if the leader does not ask.
type Poll struct {
	Since time.Time     // when the leader began to ask
	Heard time.Time     // the last answer, or zero
	Round time.Duration // how long it takes at least to ask about all processes of all hosts
}

// Listened says that the round's inquiry is over, with or without answers. It has the polls of the
// inquiry's origins. The step judges all boots, and sets FellSilent and Tied.
type Listened map[schema.Origin]Poll

func (polls Listened) apply(s *step) {
	s.computers().markClones()
	for _, b := range s.listed {
		b.polled = nil
		var poll Poll // of the origin whose pidstatd has answered last
		for _, u := range b.Tallies {
			p := polls[u.Origin]
			if p.Since.IsZero() {
				continue
			}
			b.polled = append(b.polled, u.Origin)
			if !p.Heard.Before(poll.Heard) {
				poll = p
			}
		}
		b.pidstatd = latest(b.pidstatd, poll.Heard)
		s.setState(b, s.stateOf(b, poll))
	}
	s.chooseTied()
}

// stateOf judges a boot. Silent is the only state that can lead to a power-off, so it needs two things:
// nothing on the host answers, and something there would answer if the host were up.
func (s *step) stateOf(b *boot, poll Poll) schema.HostState {
	was, pollPatience := b.Record.State, silentAfter+2*poll.Round
	var (
		pidstatdAnswers = s.since(poll.Heard) < pollPatience
		programSpeaks   = s.since(latest(b.programHeard(), b.elsewhere)) < silentAfter

		justMissed = s.since(b.since) < silentAfter
		justPolled = !b.Record.Node && s.since(poll.Since) < pollPatience

		hadPidstatd = !poll.Since.IsZero() && (was == schema.HostPolled || !poll.Heard.IsZero())
		wouldAnswer = b.Record.Node || b.Total().Attended > 0 || hadPidstatd
	)
	switch {
	case b.connected:
		return schema.HostConnected
	case pidstatdAnswers:
		return schema.HostPolled
	case programSpeaks && was == schema.HostSilent:
		return schema.HostUnwatched
	case justMissed, justPolled:
		return was // too early to say
	case programSpeaks:
		return schema.HostUnwatched
	case wouldAnswer, was == schema.HostSilent:
		return schema.HostSilent
	}
	return schema.HostUnwatched // nothing there has ever spoken by itself, so silence says nothing
}

func (s *step) setState(b *boot, state schema.HostState) {
	r := &b.Record
	switch {
	case state != schema.HostSilent:
		r.Heard, b.note = 0, ""
	case r.State != schema.HostSilent:
		last := b.heard()
		if last.IsZero() {
			last = b.since
		}
		r.Heard = schema.Millis(last.UnixMilli())
		if b.Total().Holds > 0 {
			s.out.FellSilent = append(s.out.FellSilent, b.Group)
		}
	}
	r.State, r.Note = state, b.note
}
