package access

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/transport"
)

// AwaitBroken waits until the holds that b has broken have ended, or until ctx ends. res is the
// result of Break. AwaitBroken returns the fences of the holds that were still ending at its last look.
// For a wary break, it returns an error as soon as only holds are left whose holders have outlived their notice.
func (a *Control) AwaitBroken(ctx context.Context, b schema.Break, res schema.Result) (ending []uint64, _ error) {
	if res.Code != schema.Done || res.Fence == 0 {
		return nil, nil
	}
	ending = []uint64{uint64(res.Fence)}
	// It polls, because an agent gets no events about the holds of other hosts.
	for pause := 5 * time.Millisecond; a.cluster.Holds != nil; pause = min(2*pause, 200*time.Millisecond) {
		look, cancel := context.WithTimeout(context.WithoutCancel(ctx), 2*time.Second) // the first look counts even if ctx has ended
		holds, err := a.cluster.Holds(look, HoldQuery{Locks: transport.ListToUTF8(b.Locks), Fence: b.Fence})
		cancel()
		if err == nil {
			holds, ending = slices.DeleteFunc(holds, func(h Hold) bool { return h.Fence > res.Fence }), nil
			for _, h := range holds {
				ending = append(ending, uint64(h.Fence))
			}
			mayEnd := slices.ContainsFunc(holds, func(h Hold) bool { return h.Survivor == 0 })
			if b.Wary && ending != nil && !mayEnd {
				return ending, stillHeld(holds)
			}
		}
		if ending == nil {
			break
		}
		select {
		case <-ctx.Done():
			return ending, nil
		case <-time.After(pause):
		}
	}
	return ending, nil
}

func stillHeld(holds []Hold) error {
	h, others := holds[0], ""
	if len(holds) > 1 {
		others = fmt.Sprintf(" (%d holds stay in all: see lockctl locks)", len(holds))
	}
	return fmt.Errorf("%s stays held, because nothing shows that the job with fence %d on %s has ended within its notice%s: end it there, or add --now, and the next job may then run beside it",
		transport.ExcerptList(h.Locks), h.Survivor, cmp.Or(transport.Excerpt(h.Host), "its host"), others)
}
