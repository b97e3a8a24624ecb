package evidence

import (
	"cmp"
	"slices"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/hosts"
	"github.com/lockerd/lockerd/fsm/schema"
)

// maxDeparted is the largest number of departures that the table keeps.
const maxDeparted = 8192

// A departure says that a boot's node is disconnected, or that the boot is over. The leader remembers it
// even without claims, because a client may wait for one of the boot's processes: see package pidwatch.
type departure struct {
	record schema.Host // as the node has described the boot, if it had one
	over   bool
	at     time.Time // see hosts.Uptime.Since
}

func (s *step) stillDown(d *departure) bool {
	return hosts.Uptime{Over: d.over, Since: d.at}.DownAt(s.now)
}

// restore takes over the records of the previous leader.
func (l *Leader) restore(records schema.Hosts, now time.Time) {
	for _, r := range records {
		u, departed := hosts.UptimeIn(r)
		if !departed {
			l.records = append(l.records, r)
			continue
		}
		d := &departure{record: *r, over: u.Over, at: u.Since}
		d.record.Origin, d.record.Node, d.record.State = u.Origin, !u.Nodeless, schema.HostSilent
		l.boots[u.Origin] = &boot{Group: hosts.Group{Record: d.record}, departure: d, contact: contact{since: now}}
	}
}

// departed returns the boots that have a departure, the newest first. It leaves out the sleepers.
func (s *step) departed() (list []*boot) {
	for _, b := range s.boots {
		if b.departure != nil && !b.sleeps {
			list = append(list, b)
		}
	}
	slices.SortFunc(list, func(a, b *boot) int {
		return cmp.Or(b.departure.at.Compare(a.departure.at), a.Record.Compare(b.Record.Origin))
	})
	return list
}

// noteDepartures brings the departures up to date with the round.
func (s *step) noteDepartures(all *computers) {
	for _, b := range s.listed {
		d := b.departure
		if d != nil && d.over && b.heard().After(d.at.Add(RoundEvery)) {
			d.over = false // the host was only cut off
		}
		switch {
		case b.connected:
			b.departure = nil
		case !b.Record.Node:
		case d == nil:
			b.departure = &departure{record: b.Record, at: b.since}
		default:
			d.record = b.Record
		}
	}
	for i, b := range s.departed() {
		switch d := b.departure; {
		case i >= maxDeparted, !d.record.Node && !s.stillDown(d):
			b.departure = nil
			if !b.listed {
				s.unlist(b)
			}
		case !d.over && s.quiet(b) >= silentAfter && all.hasRebooted(&d.record):
			d.over, d.at = true, s.now
		}
	}
}

// declareOver notes that all processes of a boot have ended. The next round stores that.
func (s *step) declareOver(b *boot) {
	if b.departure == nil {
		b.departure = &departure{record: b.Record}
	}
	b.departure.over, b.departure.at = true, s.now
}

// withDepartures returns s.records with those of the departures, as far as the table has room.
func (s *step) withDepartures() schema.Hosts {
	room := max(schema.MaxHosts-len(s.asleep.origins), 0)
	all := slices.Clone(s.records[:min(len(s.records), room)])
	for _, b := range s.departed() {
		d := b.departure
		if listed := s.records.Find(d.record.Origin); listed != nil && listed.Node && d.record.Node && !d.over {
			continue // that record says enough, so the restart of a node writes nothing
		}
		r := hosts.DepartureRecord(d.record, d.over, d.at)
		if len(all) < room && r.Validate() == nil {
			all = append(all, &r)
		}
	}
	slices.SortFunc(all, byOrigin)
	return all
}
