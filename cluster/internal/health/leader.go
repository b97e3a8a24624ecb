package health

import (
	"slices"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/internal/settings/explain"
)

// ownChecks judge one node and its connections, so the leader's result says nothing about an agent.
var ownChecks = []string{"stopped", "bootstrap", "majority", "client-port", "clock", "certificate", "backup"}

// addLeaders adds the leader's results of the checks in which this node has found nothing itself. A notice of
// this node hides no warning of the leader, or the node would be called healthy. Where both have found
// the same about a server, the leader's advice counts: an agent does not know whether servers are replaced.
func (f *Facts) addLeaders(p *findings) {
	if f.LeaderSilent {
		p.add(api.Warning, "server", "ask again; if this lasts, run lockctl status on the leader's host", "the leader has not sent its findings in time")
	}
	own := *p
	for _, found := range f.AtLeader {
		twin := slices.IndexFunc(own, func(o api.Problem) bool { return o.Check == "server" && o.Text == found.Text })
		if twin >= 0 {
			(*p)[twin].Do, (*p)[twin].Phrases = found.Do, found.Phrases
		}
		same := func(o api.Problem) bool {
			milder := o.Severity == api.Notice && found.Severity != api.Notice
			return o.Check == found.Check && o.Share == nil && found.Share == nil && !milder
		}
		if slices.Contains(ownChecks, found.Check) || slices.ContainsFunc(own, same) {
			continue
		}
		if found.Severity == api.Critical {
			found.Severity = api.Warning // critical would mean that this node is not ready
		}
		text, do := explain.ProblemAdvice(found)
		p.advise(found.Severity, found.Check, do, "the leader reports: %s", text)
		last := &(*p)[len(*p)-1]
		last.Share, last.Holds = found.Share, found.Holds
	}
}
