package fsm

import (
	"fmt"

	"github.com/lockerd/lockerd/fsm/schema"
)

// formatOwnRepeats is the first format in which only its own process can repeat a numbered request.
const formatOwnRepeats = 9

// foreignRepeat returns why a request is refused although it looks like a retry, or "". A client numbers its
// attempts under an id that it has chosen for itself. If another process has the same id, it has copied the
// client's memory, as by a fork. Both would otherwise get the same hold.
func (m *Machine) foreignRepeat(a *schema.Acquire) string {
	if m.format < formatOwnRepeats || a.Turn == 0 || a.ID == (schema.RequestID{}) {
		return ""
	}
	for _, name := range a.Locks {
		l := m.locks.get(name)
		if l == nil {
			continue
		}
		s := l.find(claimant{a.Owner, a.ID})
		if s == nil {
			continue
		}
		if p, _ := s.claim.process(); areDifferent(p, a.Process) {
			return fmt.Sprintf("process %d has already sent a request with this id: a forked process needs ids of its own, so upgrade its client", p.PID)
		}
	}
	return ""
}

// areDifferent reports whether two requests certainly come from different processes. Only a client that knows
// its start time names its boot itself. For other clients, the node may add one.
func areDifferent(p, q schema.Process) bool {
	if p.PID == 0 || q.PID == 0 {
		return false
	}
	bothKnown := p.Start != 0 && q.Start != 0
	otherBirth := bothKnown && (p.Start != q.Start || p.Boot != q.Boot)
	return p.PID != q.PID || otherBirth
}
