package health

import (
	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/internal/settings/explain"
)

// checkDrains reports the drains that another machine has inherited with its name.
// A node in a container cannot tell that its machine is new.
func (f *Facts) checkDrains(p *findings) {
	drains := f.Table.InheritedDrains
	if len(drains) == 0 {
		return
	}
	var names []string
	for _, name := range drains {
		names = append(names, explain.Name(name))
	}
	host := "HOST"
	if len(drains) == 1 {
		host = explain.Argument(drains[0])
	}
	resume := explain.Remedy(api.RemedyResumeHost, "run lockctl resume --node "+host)
	p.advise(api.Warning, "drain", explain.Advise("to let it work, %s; to keep it drained, run lockctl drain %s again", resume, host),
		"a new or reinstalled machine has the name of a drained host, and gets no locks: %s", listed(names))
}
