package fsm

import "github.com/lockerd/lockerd/fsm/schema"

// AttachSent returns the Renew.Sent with which a node repeats the present attachment of a hold, without undoing a later one.
func (m *View) AttachSent(f schema.Fence) uint64 {
	c := m.holds.byKey.get(uint64(f))
	if c == nil || m.format < schema.FormatSent {
		return 0
	}
	return max(c.hold.AttachSent(), 1)
}
