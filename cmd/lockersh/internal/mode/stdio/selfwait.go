package stdio

import (
	"context"
	"fmt"
	"slices"

	"github.com/lockerd/lockerd/cmd/lockersh/internal/nested"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/options"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/query"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/transport"
)

// This file warns a program whose call waits for a lock that its own thread or async context holds.

// insideVariable lists the holds that the caller of --stdio has itself, and inside which it makes this call.
// Each word is the field "hold" of an event "granted": see nested.TokenOf.
//
// The clients for Java and Node only tell lockersh which holds enclose a call. lockersh decides whether one covers the
// call or is in its way, so the clients need not understand modes or slots. A call has at most eight outer holds. The
// client chooses the holds of the requested lock first, and then the latest ones.
const insideVariable = "LOCKER_INSIDE"

// watchEnclosing tells the caller if its request cannot be granted before an enclosing hold has ended. Only
// the program knows whether the outer work waits for this call, so the cluster is not told of these holds.
func (s stdioCall) watchEnclosing(ctx context.Context, l *locker.Locker, inLine <-chan int) {
	select {
	case <-inLine:
	case <-ctx.Done():
		return
	}
	var blocked []string
	var blocker nested.Hold
	for _, name := range s.Request.Locks {
		h, blocks := s.enclosingBlocker(ctx, l, name)
		if blocks {
			blocked, blocker = append(blocked, name), h
		}
	}
	if len(blocked) > 0 && len(s.Request.Locks)-len(blocked) < query.WantedNames(&s.Request, blocker.InSlots()) {
		s.session.emit(event{Event: "nested", Message: fmt.Sprintf("this call waits for %s, which its own thread or async context holds; if the outer work waits for this call, %s",
			query.ShowNames(blocked), s.SelfWaitRemedy(ctx, s.enclosing))})
	}
}

// enclosingBlocker returns an enclosing hold of a lock, and reports whether such holds leave too little of it for the request.
func (s stdioCall) enclosingBlocker(ctx context.Context, l *locker.Locker, name string) (h nested.Hold, blocks bool) {
	holds, _ := query.Holders(ctx, l, []string{name}) // the wait reports errors
	slots := 0
	for _, o := range holds {
		i := slices.IndexFunc(s.enclosing, func(own nested.Hold) bool { return own.Fence == o.Fence && !own.YieldsTo(&s.Request) })
		if i >= 0 && slices.Contains(o.Locks, name) {
			h, blocks = s.enclosing[i], true
			slots += len(transport.SlotsOf(o.Numbers, o.Locks, name))
		}
	}
	take := int(options.TakeOf(&s.Request, name))
	if slots == 0 || take == 0 {
		return h, blocks
	}
	why, err := l.Why(ctx, name)
	return h, err == nil && slots+take > int(why.Slots)
}
