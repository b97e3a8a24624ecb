package hosts

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/lockerd/lockerd/fsm"
)

// maxDeparted is the largest number of departures that the table keeps.
const maxDeparted = 8192

// A departure is a boot whose node is disconnected, or which is over. The leader remembers it even
// without claims, because a client may wait for one of its processes: see package pidwatch.
type departure struct {
	*host
	over bool
	at   time.Time // see Uptime.Since
}

func (d *departure) stillDown() bool { return Uptime{Over: d.over, Since: d.at}.StillDown() }

// restore takes over the records of the previous leader.
func (w *Watch) restore(records fsm.Hosts) {
	w.departed = make(map[fsm.Origin]*departure)
	for _, r := range records {
		u, departed := uptimeIn(r)
		if !departed {
			w.records = append(w.records, r)
			continue
		}
		h := &host{Group: &Group{Record: *r}, since: time.Now()}
		h.Record.Origin, h.Record.Node, h.Record.State = u.Origin, !u.Nodeless, fsm.HostSilent
		w.departed[u.Origin] = &departure{h, u.Over, u.Since}
	}
}

// noteDepartures brings w.departed up to date with w.hosts.
func (w *Watch) noteDepartures(boots *boots) {
	for o, h := range w.hosts {
		d := w.departed[o]
		if d != nil && d.over && h.heard().After(d.at.Add(roundEvery)) {
			d.over = false // the host was only cut off
		}
		switch {
		case h.connected:
			delete(w.departed, o)
		case !h.Record.Node:
		case d == nil:
			w.departed[o] = &departure{host: h, at: h.since}
		default:
			d.host = h
		}
	}
	for o, d := range w.departed {
		switch {
		case !d.Record.Node && !d.stillDown():
			delete(w.departed, o)
		case !d.over && boots.hasRebooted(d.host, cmp.Or(w.hosts[o], d.host).heard()):
			d.over, d.at = true, time.Now()
		}
	}
	w.trimDepartures()
}

// hasRebooted applies the rules of endReboots to a boot that may have no claims.
func (b *boots) hasRebooted(h *host, heard time.Time) bool {
	r := &h.Record
	if r.Computer.System == "" || r.Cloned || b.running[r.BootID()] || time.Since(latest(h.since, heard)) < SilentAfter {
		return false
	}
	return slices.ContainsFunc(b.bySystem[r.Computer.System], func(n *Node) bool { return n.resembles(r) })
}

// trimDepartures drops the oldest departures that exceed maxDeparted.
func (w *Watch) trimDepartures() {
	if len(w.departed) <= maxDeparted {
		return
	}
	newestFirst := slices.SortedFunc(maps.Values(w.departed), func(a, b *departure) int { return b.at.Compare(a.at) })
	for _, d := range newestFirst[maxDeparted:] {
		delete(w.departed, d.Record.Origin)
	}
}

// declareOver notes that all processes of a boot have ended. The next round stores that.
func (w *Watch) declareOver(h *host) {
	o := h.Record.Origin
	if d := w.departed[o]; d != nil {
		h = d.host // it has the node's description
	}
	w.departed[o] = &departure{h, true, time.Now()}
}

// departedNamed is like named, for the boots without claims that an operator may declare over. If all
// are over, the newest can be declared again, to say that the host is still down.
func (w *Watch) departedNamed(name, boot string) (list []*host) {
	var newest *departure
	for _, d := range w.departed {
		switch {
		case !d.isHost(name) || boot != "" && boot != d.shortBoot():
		case !d.over:
			list = append(list, d.host)
		case newest == nil || d.at.After(newest.at):
			newest = d
		}
	}
	if len(list) == 0 && newest != nil && !newest.stillDown() {
		return []*host{newest.host}
	}
	return list
}

// allRecords returns w.records with those of the departures, as far as the table has room.
func (w *Watch) allRecords() fsm.Hosts {
	all := slices.Clone(w.records[:min(len(w.records), fsm.MaxHosts)])
	for o, d := range w.departed {
		r := d.Record
		switch listed := w.records.Find(o); {
		case !r.Node:
			r.Boot += markNodeless
		case d.over:
			r.Boot += markOver
		case listed != nil && listed.Node:
			continue // that record says enough, so the restart of a node writes nothing
		default:
			r.Boot += markLeft
		}
		r.Node, r.State, r.Note, r.Heard = false, fsm.HostConnected, "", fsm.Millis(d.at.UnixMilli())
		if len(all) < fsm.MaxHosts && r.Validate() == nil {
			all = append(all, &r)
		}
	}
	slices.SortFunc(all, func(a, b *fsm.Host) int { return a.Compare(b.Origin) })
	return all
}
