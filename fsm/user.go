package fsm

import "github.com/lockerd/lockerd/fsm/schema"

// ClaimsOfOwner returns the holds and waiters of an owner, once for each of the locks that they have.
func (m *View) ClaimsOfOwner(owner string, locks []string) (holds []*schema.Hold, waits []*schema.Wait) {
	var claims []*claim
	for _, name := range locks {
		l := m.locks.get(name)
		if l != nil {
			claims = l.owned(claims, owner)
		}
	}
	for _, c := range claims {
		if c.hold != nil {
			holds = append(holds, m.lend(c))
		} else {
			waits = append(waits, c.wait)
		}
	}
	return holds, waits
}
