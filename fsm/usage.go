package fsm

import "github.com/lockerd/lockerd/fsm/schema"

// Usage lists every part of the table that refuses commands when it is full, except those of
// [View.Fills]. The parameter now is the replicated time, which passes also while no entry is applied.
func (m *View) Usage(now schema.Millis) []schema.Usage {
	parts := 0
	for _, o := range m.orders.Open {
		parts += len(o.Parts)
	}
	prefixes, _ := m.pauses.Find(schema.ScopeLock, "")
	var list []schema.Usage
	if m.memory == 0 {
		list = []schema.Usage{{What: "remembered names of --once", Used: len(m.runClerk().Needed(now)), Max: schema.MaxSchedules, Remedy: "use fewer lock names or shorter windows"}}
	}
	return append(list, []schema.Usage{
		{What: "registered nodes", Used: len(m.sessions), Max: schema.MaxSessions, Remedy: "look for nodes that restart all the time"},
		{What: "open orders", Used: len(m.orders.Open), Max: schema.MaxOpenOrders, Remedy: "see lockctl orders, and end some"},
		{What: "nodes in open orders", Used: parts, Max: schema.MaxOpenParts, Remedy: "see lockctl orders, and end some"},
		{What: "pauses", Used: len(m.pauses), Max: schema.MaxPauses, Remedy: "see lockctl pauses, and resume some"},
		{What: "paused prefixes", Used: prefixes, Max: schema.MaxPrefixes, Remedy: "see lockctl pauses, and resume some"},
		{What: "stored counts of slots", Used: len(m.pools), Max: schema.MaxPools, Remedy: "see lockctl slots, and clear some"},
		{What: "revoked tokens", Used: len(m.revoked), Max: maxRevoked, Remedy: "rotate the key to end further tokens"},
	}...)
}
