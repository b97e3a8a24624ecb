package health

import (
	"slices"

	"github.com/lockerd/lockerd/cluster/api"
)

// ownChecks judge one node and its connections, so the leader's result says nothing about an agent.
var ownChecks = []string{"stopped", "bootstrap", "majority", "client-port", "server", "clock", "certificate", "backup"}

// addLeaders adds the leader's results of the checks in which this agent has found nothing itself.
func (f *Facts) addLeaders(p *findings) {
	own := *p
	for _, found := range f.AtLeader {
		same := func(o api.Problem) bool { return o.Check == found.Check && o.Share == nil && found.Share == nil }
		if slices.Contains(ownChecks, found.Check) || slices.ContainsFunc(own, same) {
			continue
		}
		if found.Severity == api.Critical {
			found.Severity = api.Warning // critical would mean that this node is not ready
		}
		p.add(found.Severity, found.Check, found.Do, "the leader reports: %s", found.Text)
		(*p)[len(*p)-1].Share = found.Share
	}
}
