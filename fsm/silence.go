package fsm

import "github.com/lockerd/lockerd/fsm/schema"

// NowAt estimates the table's time at a Unix time after its last entry.
func (m *View) NowAt(unix schema.Millis) schema.Millis {
	s := m.clock.Synced()
	if s.Unix == 0 || unix < s.Unix {
		return m.now
	}
	return max(m.now, s.Table+unix-s.Unix)
}
