package hosts

import (
	"strings"
	"time"

	"github.com/lockerd/lockerd/fsm/schema"
)

// The table keeps a departure as a record of its own, with one of these marks after the boot. Such a record
// has no node and the state HostConnected, which no record of a client's origin has. So no list of hosts
// shows it.
const (
	markLeft     = " left"
	markOver     = " over"
	markNodeless = " over without a node"
)

// assumedDown is how long a host counts as down after its boot was declared over. Later it may well
// run again without a node, and its pids then belong to new processes.
const assumedDown = 10 * time.Minute

// Uptime describes one boot of a host, or the life of a container.
type Uptime struct {
	schema.Origin
	Alias, IP string
	Over      bool      // all its processes have ended
	Nodeless  bool      // only clients have named it; implies Over
	Since     time.Time // when its node left or, with Over, when that was declared
}

// UptimeOf returns the uptime of a connected node.
func UptimeOf(n Node) Uptime {
	u, _ := UptimeIn(n.Record())
	return u
}

// Uptimes returns what the table's records say. Of two entries with one origin, the later one counts.
func Uptimes(records schema.Hosts) (list []Uptime) {
	for _, r := range records {
		if u, departed := UptimeIn(r); departed || r.Node {
			list = append(list, u)
		}
	}
	return list
}

// UptimeIn reads a record, and reports whether it is that of a departure.
func UptimeIn(r *schema.Host) (u Uptime, departed bool) {
	u = Uptime{Origin: r.Origin, Alias: r.Alias, IP: r.Computer.IP, Since: time.UnixMilli(int64(r.Heard))}
	if r.Node || r.State != schema.HostConnected {
		return u, false
	}
	for _, mark := range []string{markLeft, markOver, markNodeless} {
		if boot, ok := strings.CutSuffix(r.Boot, mark); ok {
			u.Boot, u.Over, u.Nodeless = boot, mark != markLeft, mark == markNodeless
			return u, true
		}
	}
	return u, false
}

// DepartureRecord returns the record that says since when a boot's node has been away, or the boot has been over.
func DepartureRecord(r schema.Host, over bool, at time.Time) schema.Host {
	switch {
	case !r.Node:
		r.Boot += markNodeless
	case over:
		r.Boot += markOver
	default:
		r.Boot += markLeft
	}
	r.Node, r.State, r.Note, r.Heard = false, schema.HostConnected, "", schema.Millis(at.UnixMilli())
	return r
}

// DownAt reports whether the boot was declared over so recently that the host still counts as down.
func (u Uptime) DownAt(now time.Time) bool { return u.Over && now.Sub(u.Since).Abs() < assumedDown }

// StillDown is DownAt for the present.
func (u Uptime) StillDown() bool { return u.DownAt(time.Now()) }

// ShortBoot returns the value for lockctl forget --boot.
func (u Uptime) ShortBoot() string {
	return (&Group{Record: schema.Host{Origin: u.Origin}}).ShortBoot()
}
