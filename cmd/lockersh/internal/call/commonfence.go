package call

// This file gives a step under a ticket the fence that all guests of that ticket show to stores.

import (
	"context"
	"fmt"
	"slices"

	"github.com/lockerd/lockerd/cmd/lockersh/internal/nested"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/query"
	"github.com/lockerd/lockerd/internal/holding/locker"
)

// joinGuest sets CommonFence if the cluster has granted l as a part of an outer guest's locks.
// After an error, the step must not run: its own fence would make a store reject the other guests.
//
// So if a lockersh inside a guest cannot ask the cluster whether it needs the parent's fence, it runs nothing, and exits
// with status 69.
func (s *Call) joinGuest(l *locker.Locker) error {
	isGuest := func(h nested.Hold) bool { return h.Common != h.Fence }
	if s.CommonFence != 0 || !slices.ContainsFunc(s.Outer, isGuest) {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), adviceTime)
	defer cancel()
	holds, err := query.Holders(ctx, l, l.Grant().Locks[:1])
	if err != nil {
		return fmt.Errorf("cannot learn whether this step needs the fence of its ticket, so it has not started: %w", err)
	}
	own := slices.IndexFunc(holds, func(h locker.HoldInfo) bool { return h.Fence == l.Fence() })
	for _, outer := range s.Outer {
		if own >= 0 && holds[own].Under == outer.Fence {
			s.CommonFence = outer.Common
		}
	}
	return nil
}
