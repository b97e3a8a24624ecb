package evidence

import (
	"slices"
	"time"

	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
)

// A farm of short-lived hosts collects silent boots whose holds are all overdue. These block nobody, since
// the table gives their locks to the next request. So they sleep: rounds leave them out, and their records
// stay as they are. A boot wakes when its claims change, when a node comes that may run in it or after it,
// and before a forget or a power-off. Sleep concludes nothing.

const (
	sleepAfter = time.Minute      // of silence
	sleepFor   = 10 * time.Minute // then one round looks for signs of life
)

// sleeper is a boot that has left Leader.listed and Leader.records.
type sleeper struct {
	*boot
	id      string // of the boot
	records schema.Hosts
	until   time.Time
}

// sleepers are in no order.
type sleepers struct {
	list    []sleeper
	origins map[schema.Origin]bool // of their records and tallies
}

func (s *step) maySleep(b *boot) bool {
	longSilent := b.Record.State == schema.HostSilent && s.quiet(b) >= sleepAfter
	departureNeedsRounds := b.departure != nil && (b.departure.over || !b.Record.Node)
	if !longSilent || departureNeedsRounds {
		return false
	}
	// Any node with its name may take over an origin without a boot.
	return len(b.Tallies) > 0 && !slices.ContainsFunc(b.Tallies, func(u schema.Tally) bool { return u.Waits > 0 || u.Overdue < u.Holds || u.Boot == "" })
}

// lull lets the boots sleep that may. Call it only if the table has all records.
func (s *step) lull() {
	before := len(s.asleep.list)
	s.listed = slices.DeleteFunc(slices.Clone(s.listed), func(b *boot) bool {
		if !s.maySleep(b) {
			return false
		}
		z := sleeper{boot: b, id: b.Record.BootID(), until: s.now.Add(sleepFor)}
		for _, o := range append(b.Origins(), b.Record.Origin) {
			if r := s.records.Find(o); r != nil && !s.asleep.origins[o] {
				z.records = append(z.records, r)
			}
			s.asleep.origins[o] = true
		}
		b.sleeps, s.asleep.list = true, append(s.asleep.list, z)
		return true
	})
	if len(s.asleep.list) > before {
		s.records = slices.DeleteFunc(slices.Clone(s.records), func(r *schema.Host) bool { return s.asleep.origins[r.Origin] })
	}
}

// wake lists the chosen sleepers again.
func (s *step) wake(choose func(*sleeper) bool) (woken bool) {
	kept := s.asleep.list[:0]
	for i := range s.asleep.list {
		z := &s.asleep.list[i]
		if !choose(z) {
			kept = append(kept, *z)
			continue
		}
		for _, o := range append(z.Origins(), z.Record.Origin) {
			delete(s.asleep.origins, o)
		}
		z.sleeps, woken = false, true
		s.listed, s.records = append(s.listed, z.boot), append(s.records, z.records...)
	}
	clear(s.asleep.list[len(kept):])
	s.asleep.list = kept
	if woken {
		slices.SortFunc(s.listed, func(a, b *boot) int { return a.Record.Compare(b.Record.Origin) })
		slices.SortFunc(s.records, byOrigin)
	}
	return woken
}

func (s *step) wakeAll() { s.wake(func(*sleeper) bool { return true }) }

// awakeTallies wakes the boots that this round must look at, and returns the claims of all that do not sleep.
func (s *step) awakeTallies(m *fsm.View) []schema.Tally {
	if len(s.asleep.list) == 0 {
		return m.Origins()
	}
	awake := func(o schema.Origin) bool { return !s.asleep.origins[o] }
	origins := m.FindOrigins(awake)
	comers, claimers := s.newNodes(), make(map[string]bool)
	for _, o := range origins {
		if o.Boot == "" {
			claimers[o.Host] = true
		} else {
			claimers[o.BootID()] = true
		}
	}
	woken := s.wake(func(z *sleeper) bool {
		r := &z.Record
		mayBeBack := comers[z.id] || comers[r.Computer.System]
		if !s.now.Before(z.until) || mayBeBack {
			return true
		}
		hasAwakeClaims := func() bool { return claimers[z.id] || claimers[r.Host] || claimers[r.Alias] }
		if r.Node && hasAwakeClaims() { // its node would have watched these claims
			return true
		}
		return slices.ContainsFunc(z.Tallies, func(u schema.Tally) bool { return m.TallyOf(u.Origin) != u })
	})
	if woken {
		origins = m.FindOrigins(awake)
	}
	tallies := make([]schema.Tally, len(origins))
	for i, o := range origins {
		tallies[i] = m.TallyOf(o)
	}
	return tallies
}

// newNodes returns the boot ids, earlier ones included, and the systems of the nodes that have just come.
func (s *step) newNodes() map[string]bool {
	keys := make(map[string]bool)
	for _, n := range s.nodes {
		if n.Since.Before(s.lastRoster.Add(-silentAfter)) { // from the previous round, since a round can be slow
			continue
		}
		keys[n.Origin().BootID()], keys[n.Computer.System] = true, true
		for _, past := range n.Place.Past {
			keys[past] = true
		}
	}
	delete(keys, "")
	return keys
}

// everyListed returns the boots that have a node or claims, with the sleepers.
func (s *step) everyListed() []*boot {
	all := slices.Clone(s.listed)
	for _, z := range s.asleep.list {
		all = append(all, z.boot)
	}
	return all
}
