package hosts

import (
	"strings"
	"time"

	"github.com/lockerd/lockerd/fsm"
)

// The table keeps a departure as a record of its own, with one of these marks after the boot. Such a record
// has no node and the state HostConnected, which no record of a client's origin has. So no list of hosts
// shows it. A leader of an earlier release drops it, which can only keep a barrier shut.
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
	fsm.Origin
	Alias, IP string
	Over      bool      // all its processes have ended
	Nodeless  bool      // only clients have named it; implies Over
	Since     time.Time // when its node left or, with Over, when that was declared
}

// UptimeOf returns the uptime of a connected node.
func UptimeOf(n Node) Uptime {
	u, _ := uptimeIn(n.record())
	return u
}

// Uptimes returns what the table's records say. Of two entries with one origin, the later one counts.
func Uptimes(records fsm.Hosts) (list []Uptime) {
	for _, r := range records {
		if u, departed := uptimeIn(r); departed || r.Node {
			list = append(list, u)
		}
	}
	return list
}

// uptimeIn reads a record, and reports whether it is that of a departure.
func uptimeIn(r *fsm.Host) (u Uptime, departed bool) {
	u = Uptime{Origin: r.Origin, Alias: r.Alias, IP: r.Computer.IP, Since: time.UnixMilli(int64(r.Heard))}
	if r.Node || r.State != fsm.HostConnected {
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

// StillDown reports whether the boot was declared over so recently that the host still counts as down.
func (u Uptime) StillDown() bool { return u.Over && time.Since(u.Since).Abs() < assumedDown }

// ShortBoot returns the value for lockctl forget --boot.
func (u Uptime) ShortBoot() string { return (&Group{Record: fsm.Host{Origin: u.Origin}}).shortBoot() }
