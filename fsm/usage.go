package fsm

// Usage says how full a bounded part of the table is. At Max, the table refuses further entries.
type Usage struct {
	What      string // the entries, in the plural
	Used, Max int
	Remedy    string
}

// Usage lists every part of the table that refuses commands when it is full, except those of
// [Machine.Fills]. The parameter now is the replicated time, which passes also while no entry is applied.
func (m *Machine) Usage(now Millis) []Usage {
	parts := 0
	for _, o := range m.orders.open {
		parts += len(o.Parts)
	}
	prefixes, _ := m.pauses.find(ScopeLock, "")
	var list []Usage
	if m.memory == 0 {
		list = []Usage{{"remembered names of --once", len(m.neededSchedules(now)), maxSchedules, "use fewer lock names or shorter windows"}}
	}
	return append(list, []Usage{
		{"registered nodes", len(m.sessions), maxSessions, "look for nodes that restart all the time"},
		{"open orders", len(m.orders.open), MaxOpenOrders, "see lockctl orders, and end some"},
		{"nodes in open orders", parts, maxOpenParts, "see lockctl orders, and end some"},
		{"pauses", len(m.pauses), maxPauses, "see lockctl pauses, and resume some"},
		{"paused prefixes", prefixes, maxPrefixes, "see lockctl pauses, and resume some"},
		{"stored counts of slots", len(m.pools), maxPools, "see lockctl slots, and clear some"},
		{"revoked tokens", len(m.revoked), maxRevoked, "rotate the key to end further tokens"},
	}...)
}
