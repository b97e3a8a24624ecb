package fsm

import "github.com/lockerd/lockerd/internal/ident"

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

func userName(proved, owner string) string {
	if proved != "" {
		return proved
	}
	return ident.UserOf(owner)
}
