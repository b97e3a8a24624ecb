package health

import (
	"slices"

	"github.com/lockerd/lockerd/cluster/api"
)

// Surroundings is what a server with an empty log has learned from the other servers.
type Surroundings struct {
	Exists  bool        // another server has a log, or belongs to a cluster and has not answered
	Status  *api.Status // of the leader if possible, and otherwise of a server with a log
	Invited []string    // names of servers that have the id of another cluster, and have confirmed an empty log
}

// checkNewcomer says why a server with an empty log has no leader.
func (f *Facts) checkNewcomer(p *findings) {
	if !f.Around.Exists {
		do := "start lockerd on all servers" + f.joinText() + ", with the same key and --bootstrap-expect"
		if len(f.Around.Invited) > 0 {
			do += "; if this lasts, empty the --data-dir of these servers, which have no log: " + listed(f.Around.Invited)
		}
		p.add(api.Critical, "bootstrap", do, "the cluster does not exist yet: %s; found so far: %s", f.Bootstrap, listed(f.servers(isReachable)))
		return
	}
	const text = "this server has no data, and the cluster of the other servers has not added it"
	s := f.Around.Status
	if s == nil {
		p.add(api.Critical, "bootstrap", "keep the data of the other servers, and run lockctl status on one of them", text)
		return
	}
	p.add(api.Critical, "bootstrap", "keep the data of the other servers; follow their findings below on one of their hosts, or wait if there are none", text)
	source := s.Name
	if s.ID == s.LeaderID {
		source = "the leader"
	}
	for _, found := range s.Problems {
		if slices.Contains([]string{"majority", "server", "members", "refused"}, found.Check) {
			p.add(found.Severity, found.Check, found.Do, "%s reports: %s", source, found.Text)
		}
	}
}
