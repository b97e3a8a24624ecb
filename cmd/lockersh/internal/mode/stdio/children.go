package stdio

import (
	"context"
	"sync"
	"time"

	"github.com/lockerd/lockerd/cmd/lockersh/internal/call"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/work"
	"github.com/lockerd/lockerd/internal/holding/keep"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/host/family"
	"github.com/lockerd/lockerd/internal/host/pidfd"
)

// This file holds the release back if the caller has ended, and may have left children. Only the host's node has followed
// those, so its report ends the hold. The release comes afterwards, and only tells the result.

// exitTime is how long the kernel may take from the close of a process's files to its end.
const exitTime = 300 * time.Millisecond

// childFinder returns caller.mayHaveChildren. All calls of a helper share one look, because their inputs end together.
func childFinder(id family.ID) func(since family.Moment) bool {
	holder := family.Find(id)
	look := sync.OnceValues(func() (*family.Picture, error) {
		picture, claims := new(family.Picture), []*family.Claim{{Holder: holder}}
		snapshot, err := picture.Look(claims)
		if err == nil {
			snapshot.AssumeReapers(holder)
			picture.Update(snapshot, claims)
		}
		return picture, err
	})
	return func(since family.Moment) bool {
		if holder == nil || !holder.HasGroup() {
			return false
		}
		picture, err := look()
		for range picture.Keepers(&family.Claim{Holder: holder, Since: since}) {
			return true
		}
		return err != nil
	}
}

// A callerAnchor is an anchor that can be given up for good.
type callerAnchor struct {
	keep.Anchor
	mu      sync.Mutex
	givenUp bool
}

// Take implements keep.Anchor.
func (a *callerAnchor) Take(ctx context.Context, l *locker.Locker) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.givenUp {
		return locker.ErrElsewhere
	}
	return a.Anchor.Take(ctx, l)
}

func (a *callerAnchor) giveUp() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.givenUp = true
	a.Close()
}

// leavesHoldToNode is called at the end of the input. asked is the moment of the request.
func (c *session) leavesHoldToNode(l *locker.Locker, asked family.Moment) bool {
	if c.in.hasLastLine() || !c.caller.mayHaveChildren(asked) {
		return false
	}
	ctx, cancel := context.WithTimeout(context.Background(), exitTime)
	defer cancel()
	ended := c.caller.exit.Await(ctx)
	if !ended && !c.caller.hasEnded() {
		return false // it has closed the input, which is a release
	}
	if c.caller.exit.Outcome(work.ExitPatience) == pidfd.Clean {
		return false // no child has its input, and after a success no other child keeps the lock
	}
	ctx, cancel = context.WithTimeout(context.Background(), call.AnchorTime)
	defer cancel()
	probe, err := l.Anchor(ctx)
	if err == nil {
		_ = probe.Close()
	}
	return err == nil // without a node, nobody has followed the children
}

// awaitEnd returns when the cluster has ended the hold.
func awaitEnd(l *locker.Locker) {
	<-l.Lost()
	if over := l.Ending(); over != nil {
		<-over
	}
}
