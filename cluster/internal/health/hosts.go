package health

import (
	"slices"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/internal/settings/explain"
	"github.com/lockerd/lockerd/transport"
)

const forgetAll = "an administrator can run lockctl forget --silent-for 1d to clear all hosts that have been gone for a day"

// checkHosts reports the holds that may have outlived their jobs.
func (f *Facts) checkHosts(p *findings) {
	var blocking, overdue, unwatched []string
	holds := 0
	for _, h := range f.Hosts {
		name := explain.Name(h.Name)
		switch {
		case h.State != api.HostSilent:
			unwatched, holds = append(unwatched, name), holds+h.Unwatched
		case h.Overdue == h.Holds:
			overdue = append(overdue, name)
		case len(blocking) < maxListed:
			note := ""
			if h.Note != "" {
				note = "; " + h.Note
			}
			p.add(api.Warning, "silent-host", "start its node; "+explain.HostAdvice(h),
				"%s (holds: %d)%s", explain.Silence(h.Name, h.Heard), h.Holds, note)
			fallthrough
		default:
			blocking = append(blocking, name)
		}
	}
	if len(blocking) > maxListed {
		p.add(api.Warning, "silent-host", "check the network; see lockctl hosts; "+forgetAll, "more hosts with holds are silent: %s", listed(blocking[maxListed:]))
	}
	if len(overdue) > 0 {
		p.add(api.Notice, "silent-host", "the next jobs can take these locks; "+forgetAll, "all holds of these silent hosts are past their failover time: %s", listed(overdue))
	}
	f.Table.Vouched.check(p)
	if holds > 0 {
		p.add(api.Notice, "unwatched", "run an agent there, or use lockersh --failover; if a host is gone, an administrator can free its locks with lockctl forget HOST",
			"locks stay held if their jobs are killed on %s (unwatched holds: %d)", listed(slices.Compact(unwatched)), holds)
	}
}

// Vouched describes the holds that only their nodes vouch for. It names no lock, because lock rules may hide it.
type Vouched struct {
	Hosts  []string // one for each hold, printable and sorted
	Wanted bool     // a request waits for one of them
}

func vouchedOf(m *fsm.Machine) (v Vouched) {
	for _, h := range m.Unrenewed() {
		if h.Contact != fsm.ContactWatched {
			continue
		}
		v.Hosts = append(v.Hosts, transport.Excerpt(h.Process.Host))
		for _, lock := range h.Locks {
			for range m.Queue(lock) {
				v.Wanted = true
				break
			}
		}
	}
	slices.Sort(v.Hosts)
	return v
}

func (v Vouched) check(p *findings) {
	if len(v.Hosts) == 0 {
		return
	}
	severity := api.Notice // a batch system stops jobs on purpose
	if v.Wanted {
		severity = api.Warning
	}
	p.add(severity, "vouched", "lockctl locks marks them; continue such a job, or read its messages: its key may be refused",
		"jobs on %s are stopped or paused, and only their nodes vouch for them (holds: %d)", listed(slices.Compact(slices.Clone(v.Hosts))), len(v.Hosts))
}
