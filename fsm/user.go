package fsm

import "github.com/lockerd/lockerd/internal/ident"

// UserName returns the user for whom the request counts.
func (a *Acquire) UserName() string { return ident.UserOf(a.Owner) }

// UserName is like [Acquire.UserName]. The user of a claim never changes.
func (h *Hold) UserName() string { return ident.UserOf(h.Owner) }
