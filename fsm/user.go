package fsm

import "github.com/lockerd/lockerd/internal/rules/ident"

// formatUsers is the first format with Acquire.User.
const formatUsers = 8

// UserName returns the user for whom the request counts: User, or else the one that its owner names.
func (a *Acquire) UserName() string { return userName(a.User, a.Owner) }

// UserName is like [Acquire.UserName]. The user of a claim never changes.
func (h *Hold) UserName() string {
	if h.Detail == nil {
		return ident.UserOf(h.Owner)
	}
	return userName(h.Detail.User, h.Owner)
}

// UserName is like [Acquire.UserName].
func (r *Run) UserName() string { return userName(r.User, r.Owner) }

func userName(user, owner string) string {
	if user != "" {
		return user
	}
	return ident.UserOf(owner)
}

// ClaimsOfOwner returns the holds and waiters of an owner, once for each of the locks that they have.
func (m *Machine) ClaimsOfOwner(owner string, locks []string) (holds []*Hold, waits []*Wait) {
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
