package health

import (
	"slices"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/internal/explain"
)

// checkHosts reports the holds that may have outlived their jobs.
func (f *Facts) checkHosts(p *findings) {
	var silent, unwatched []string
	holds := 0
	for _, h := range f.Hosts {
		name := explain.Name(h.Name)
		if h.State != api.HostSilent {
			unwatched, holds = append(unwatched, name), holds+h.Unwatched
		} else if silent = append(silent, name); len(silent) <= maxListed {
			note := ""
			if h.Note != "" {
				note = "; " + h.Note
			}
			p.add(api.Warning, "silent-host", "start its node; if the host is down, run "+explain.ForgetCommand(h.Name),
				"host %s has been silent for %v (holds: %d)%s", name, max(time.Since(time.UnixMilli(h.Heard)), 0).Round(time.Second), h.Holds, note)
		}
	}
	if len(silent) > maxListed {
		p.add(api.Warning, "silent-host", "check the network; see lockctl hosts", "more hosts with holds are silent: %s", listed(silent[maxListed:]))
	}
	if holds > 0 {
		p.add(api.Notice, "unwatched", "run an agent there, or use lockersh --failover; lockctl forget HOST frees the locks of a host that is gone",
			"locks stay held if their jobs are killed on %s (unwatched holds: %d)", listed(slices.Compact(unwatched)), holds)
	}
}
