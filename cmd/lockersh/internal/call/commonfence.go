package call

// This file gives a step under a ticket the fence that all guests of that ticket show to stores.

import (
	"context"
	"slices"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/nested"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/query"
)

// joinGuest sets CommonFence if the cluster has granted l as a part of an outer guest's locks.
func (s *Call) joinGuest(l *client.Locker) {
	isGuest := func(h nested.Hold) bool { return h.Common != h.Fence }
	if s.CommonFence != 0 || !slices.ContainsFunc(s.Outer, isGuest) {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), adviceTime)
	defer cancel()
	holds, err := query.Holders(ctx, l, l.Grant().Locks[:1])
	if err != nil {
		s.Notice("cannot learn whether this step uses the locks of its ticket, so it gets a fence of its own: %v", err)
		return
	}
	own := slices.IndexFunc(holds, func(h client.HoldInfo) bool { return h.Fence == l.Fence() })
	for _, outer := range s.Outer {
		if own >= 0 && holds[own].Under == outer.Fence {
			s.CommonFence = outer.Common
		}
	}
}
