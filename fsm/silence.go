package fsm

// SilenceLeft returns how long the hold lasts if its holder stays silent, and a request waits. It is meant for
// people, and leaves out the holder's time to return. It is 0 if that time has passed, or if silence does not end the hold.
func (h *Hold) SilenceLeft(now Millis) Millis {
	var end Millis
	consider := func(from, span Millis) {
		if at, ok := expiry(from, span); ok && (end == 0 || at < end) {
			end = at
		}
	}
	consider(h.Renewed, h.Lease)
	if !h.Pin.Pinned {
		consider(h.Renewed, h.Failover)
	}
	if h.Ending != nil {
		consider(h.Ending.At, h.EndingTime())
	}
	return end - min(end, now)
}

// NowAt estimates the table's time at a Unix time after its last entry.
func (m *Machine) NowAt(unix Millis) Millis {
	s := m.clock.Synced()
	if s.Unix == 0 || unix < s.Unix {
		return m.now
	}
	return max(m.now, s.Table+unix-s.Unix)
}
