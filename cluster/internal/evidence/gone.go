package evidence

import (
	"slices"
	"time"

	"github.com/lockerd/lockerd/fsm/schema"
)

// LongSilent begins a thorough Inquiry about all boots that have been silent for at least this time.
// These include the boots without claims whose node has left.
type LongSilent time.Duration

func (e LongSilent) apply(s *step) {
	s.wakeAll()
	s.inquire(slices.DeleteFunc(s.known(), func(b *boot) bool { return !s.silentFor(b, time.Duration(e)) }), schema.MaxNamed)
}

// known returns the listed boots, and then the other ones with a departure.
func (s *step) known() []*boot {
	return slices.Concat(s.listed, slices.DeleteFunc(s.departed(), func(b *boot) bool { return b.listed }))
}

// silentFor reports whether no leader has heard of a boot for the given time.
func (s *step) silentFor(b *boot, d time.Duration) bool {
	if b.listed {
		return b.Record.State == schema.HostSilent && s.since(latest(b.lost(), b.heard())) >= d
	}
	return b.departure != nil && s.since(latest(b.departure.at, b.heard())) >= d
}

// chooseLongSilent is the part of a Forget that follows LongSilent.
func (s *step) chooseLongSilent(subjects []*boot, d time.Duration) (c choice, _ error) {
	gone := make(map[*boot]bool, len(subjects))
	for _, b := range subjects {
		switch {
		case !s.silentFor(b, d): // it has answered the inquiry
			continue
		case s.quiet(b) < silentAfter: // this leader has not listened for long enough itself
			return c, ErrTooEarly
		}
		gone[b], c.names = true, append(c.names, b.names()...)
		c.origins = append(c.origins, b.Origins()...)
		// Nobody has named these hosts. A name that only clients have given may belong to another host by now.
		over := b.departure != nil && !b.departure.over
		if over {
			c.over = append(c.over, b)
		}
		if over || len(b.Tallies) > 0 {
			c.shown = append(c.shown, b.FullName())
		}
	}
	c.others = slices.DeleteFunc(s.known(), func(b *boot) bool { return gone[b] || !b.listed && b.departure.over })
	return c, nil
}

// names returns the names under which the boot's host and its containers can be drained.
func (b *boot) names() []string {
	names := []string{b.Record.Host, b.FullName()}
	for _, u := range b.Tallies {
		names = append(names, u.Host)
	}
	return names
}

// endedDrains returns the names of the drains that cover a forgotten host, and no other boot.
func (c *choice) endedDrains(p schema.Pauses) (names []string) {
	ends := make([]bool, len(p))
	mark := func(hosts []string, to bool) {
		for _, host := range hosts {
			for _, i := range p.Covering(nil, host) {
				ends[i] = to
			}
		}
	}
	mark(c.names, true)
	for _, b := range c.others {
		mark(b.names(), false)
	}
	for i, drain := range p {
		if ends[i] {
			names = append(names, drain.Name)
		}
	}
	return names
}
