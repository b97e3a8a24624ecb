package main

import (
	"cmp"
	"context"
	"slices"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/work"
	"github.com/lockerd/lockerd/internal/holder"
)

// releaseKilledParts releases the pinned parts of the hold whose lockersh has been killed together with the job j.
// On a host without a node, nobody else has seen their end, and they would keep the lock for good.
// It is an errand that acts just before the release. If it fails, lockctl why names the part and the remedy.
func (w *will) releaseKilledParts(working context.Context, l *client.Locker, j *work.Job) {
	<-working.Done()
	ended := j.EndedShepherds()
	if len(ended) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), holder.ReleaseTime)
	defer cancel()
	holds, _ := holders(ctx, l, w.Options().Locks)
	own := slices.IndexFunc(holds, func(h client.HoldInfo) bool { return h.Fence == w.Fence })
	if own < 0 {
		return
	}
	family := []uint64{w.Fence}
	host := holds[own].Host
	slices.SortFunc(holds, func(a, b client.HoldInfo) int { return cmp.Compare(a.Fence, b.Fence) })
	for _, h := range holds {
		if !slices.Contains(family, h.Under) {
			continue
		}
		family = append(family, h.Fence)
		hasEnded := h.Host == host && slices.Contains(ended, int(h.PID)) && h.KeptFor != api.KeptForOutside
		wouldStay := h.Pinned && !h.RebootFrees
		if hasEnded && wouldStay {
			w.releasePart(ctx, h)
		}
	}
}

func (w *will) releasePart(ctx context.Context, h client.HoldInfo) {
	o := w.Options()
	o.User, o.HoldLimit = h.Owner, client.NoLimit
	part, err := client.Adopt(o, client.Grant{Locks: h.Locks, Fence: h.Fence, Since: client.Clock()})
	if err == nil {
		_ = part.Finish(ctx, exitLost)
	}
}
