package health

import (
	"cmp"
	"slices"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/settings/explain"
	"github.com/lockerd/lockerd/transport"
)

func forgetAll() explain.Advice {
	forget := explain.Remedy(api.RemedyForgetSilent, "run lockctl forget --silent-for 1d to clear all hosts")
	return explain.Advise("an operator or administrator can %s that have been gone for a day", forget)
}

// checkHosts reports each silent or unwatched host that has holds, whatever their standings. One line stands for all its holds.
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
			p.advise(api.Warning, "silent-host", explain.Advise("%s%s%s", f.startNode(h), f.syncFirst(h), explain.HostAdvice(h)),
				"%s (holds: %d)%s", explain.Silence(h.Name, h.Heard), h.Holds, note)
			fallthrough
		default:
			blocking = append(blocking, name)
		}
	}
	if len(blocking) > maxListed {
		list := explain.Remedy(api.RemedyListHosts, "see lockctl hosts; ")
		p.advise(api.Warning, "silent-host", explain.Advise("check the network; %s%s", list, forgetAll()),
			"more hosts with holds are silent: %s", listed(blocking[maxListed:]))
	}
	if len(overdue) > 0 {
		p.advise(api.Notice, "silent-host", explain.Advise("the next jobs can take these locks; %s", forgetAll()),
			"all holds of these silent hosts are past their failover time: %s", listed(overdue))
	}
	if holds > 0 {
		forget := explain.Remedy(api.RemedyForget, "free its locks with lockctl forget HOST")
		p.advise(api.Notice, "unwatched", explain.Advise("run an agent there, or use lockersh --failover; if a host is gone, an operator or administrator can %s", forget),
			"locks stay held if their jobs are killed on %s (unwatched holds: %d)", listed(slices.Compact(unwatched)), holds)
	}
}

// startNode returns the advice to start the node of a silent host, or "" if the cluster knows of no node there.
func (f *Facts) startNode(host api.Host) string {
	isItsNode := func(r *schema.Host) bool {
		return r.Node && transport.ToUTF8(cmp.Or(r.Alias, r.Host)) == host.Name
	}
	if !slices.ContainsFunc(f.Holds.Backdrop.Hosts, isItsNode) {
		return ""
	}
	return "start its node; "
}

// syncFirst returns the step that a killed container with pending writes needs, or "". Such a container looks like a
// host that is down, but its kernel lives.
func (f *Facts) syncFirst(host api.Host) string {
	mayStillWrite := func(v schema.Finding) bool {
		return schema.MeansHost(v.Hold.Process.Host, host.Name) && v.Hold.Facts().Writes.KeepLock()
	}
	if !slices.ContainsFunc(f.Holds.Findings, mayStillWrite) {
		return ""
	}
	return "if it is a container, first " + explain.SyncStep + "; "
}
