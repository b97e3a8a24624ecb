package check

import (
	"slices"
	"strings"
	"time"

	"github.com/lockerd/lockerd/jepsen/internal/history"
)

func isPowerOffRun(s *runData) bool { return s.End.Workload == "poweroff" }

// sparedHosts checks that a host is switched off only while it is cut off from all servers, or before it
// has had time to connect again. The other faults of this workload leave each host a way to a server.
func sparedHosts(s *runData) Result {
	r := Result{Verdict: Pass}
	var cut []string
	healed := map[string]time.Duration{}
	for _, op := range s.Ops {
		cuts := op.F == "hostcut" || op.F == "hostcutall"
		switch {
		case cuts && op.Type == history.Info:
			cut = strings.Fields(op.Value)
		case cuts && op.Type == history.OK:
			for _, host := range cut {
				healed[host] = op.Time
			}
			cut = nil
		case op.F == history.SwitchOff:
			r.Looked++
			since, wasCut := healed[op.Node]
			if !slices.Contains(cut, op.Node) && (!wasCut || op.Time > since+settleTime) {
				r.problem(op.Index, "%s was switched off at %v, although it could reach a server since %v", op.Node, op.Time.Round(time.Millisecond), since.Round(time.Millisecond))
			}
		}
	}
	return r
}
