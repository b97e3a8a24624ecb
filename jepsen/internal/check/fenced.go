package check

import "github.com/lockerd/lockerd/jepsen/internal/history"

// addFences adds the missing fences to operations of IPC::Locker's original protocol, which has no
// fences. Clients of that protocol use a new user for each hold, so the user identifies the grant
// in the servers' events.
//
// If the events do not have exactly one grant to the user, the operation stays without a fence.
// If the events are also incomplete, its outcome counts as unknown.
func addFences(pairs []history.Pair, a *audit) []history.Pair {
	for i := range pairs {
		p := &pairs[i]
		if p.Call.Proto != 1 || p.Call.F != history.Acquire && p.Call.F != history.Release {
			continue
		}
		if p.Call.F == history.Acquire && p.Type() != history.OK {
			continue
		}
		switch g := a.byOwner[p.Call.Owner]; {
		case len(g) == 1 && p.Call.F == history.Release:
			p.Call.Fence, p.Return.Fence = g[0].Fence, g[0].Fence
		case len(g) == 1:
			p.Return.Fence = g[0].Fence
		case !a.complete:
			p.Done = false
		}
	}
	return pairs
}
