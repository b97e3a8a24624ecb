package nested

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/lockerd/lockerd/cmd/lockersh/internal/exitcode"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/options"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/query"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/transport"
)

// This file decides whether an outer hold covers a request of --reentrant, and with which locks and slots.
//
// Node's reentrant calls take turns under the innermost call that uses the same hold, so a nested call never waits for
// its own caller. If the inner work outlasts the outer work, Node warns once. A further call inside the inner work then
// queues, but fails with "deadlock" if the outer work has thrown an error. If the outer work ends before the inner call
// is granted, the inner call takes a hold of its own.

// Mixed is the mode in [Variable] of a hold with amounts by name. Only the cluster knows its parts.
const Mixed = "mixed"

// mixedShareOf is ShareOf if the request or the outer hold has amounts by name.
func mixedShareOf(ctx context.Context, want *locker.Options, h Hold) (*locker.Grant, error) {
	parts, err := partsOf(ctx, want, h)
	if err != nil || len(parts) == 0 {
		return nil, err
	}
	isMixed := slices.ContainsFunc(parts, func(p locker.HoldInfo) bool { return len(p.Numbers) > 0 || p.Mode != parts[0].Mode })
	if !isMixed && want.Amounts == nil { // such as a guest, which has its parent's mode
		h.Mode = parts[0].Mode
		if !FitsInto(want, h) {
			return nil, nil
		}
		return ShareOf(ctx, want, h)
	}
	g := &locker.Grant{Fence: h.Fence}
	for _, part := range parts {
		numbers, covered := numbersOf(want, part)
		if !covered {
			continue
		}
		g.Locks, g.Slots, g.Takes = append(g.Locks, part.Lock), append(g.Slots, numbers...), append(g.Takes, uint32(len(numbers)))
		if len(g.Locks) == query.WantedNames(want, len(g.Slots) > 0) {
			return g, nil
		}
	}
	return nil, nil
}

// partsOf asks the cluster what the outer hold h has of each wanted lock.
func partsOf(ctx context.Context, want *locker.Options, h Hold) ([]locker.HoldInfo, error) {
	l, err := locker.New(*want)
	if err != nil {
		return nil, exitcode.Misuse{Err: err}
	}
	holds, err := l.Holders(ctx)
	return slices.DeleteFunc(holds, func(p locker.HoldInfo) bool { return p.Fence != h.Fence || p.Owner != h.Owner }), err
}

// numbersOf reports whether a result of partsOf covers what the request wants of its lock, and returns the slots for it.
func numbersOf(want *locker.Options, part locker.HoldInfo) (numbers []uint32, covered bool) {
	name, mode, numbers := part.Lock, part.Mode, part.Numbers
	take := options.TakeOf(want, name)
	if take == 0 {
		return numbers, mode == Exclusive || mode == "shared" && want.Shared
	}
	if mode == Exclusive && numbers == nil {
		for n := range min(take, cmp.Or(want.Amounts[name].Slots, want.Slots)) {
			numbers = append(numbers, n)
		}
	}
	return numbers[:min(int(take), len(numbers))], len(numbers) >= int(take)
}

// ModeOf returns the mode of a hold for [Variable]. numbered says that the hold has slot numbers.
func ModeOf(want *locker.Options, numbered bool) string {
	switch {
	case want.Shared:
		return "shared"
	case want.Slots > 0 || numbered:
		return fmt.Sprint("slots", want.Slots)
	}
	return Exclusive
}

// FitsInto reports whether the outer hold h is exclusive, or may have the requested mode.
func FitsInto(want *locker.Options, h Hold) bool {
	return h.Mode == Exclusive || h.Mode == Mixed || want.Amounts != nil || h.Mode == ModeOf(want, false) || h.InSlots() && options.TakesSlots(want, true)
}

// ShareOf returns the part of the outer hold h that covers the request, or nil.
func ShareOf(ctx context.Context, want *locker.Options, h Hold) (*locker.Grant, error) {
	if h.Mode == Mixed || want.Amounts != nil {
		return mixedShareOf(ctx, want, h)
	}
	held, err := LocksHeldBy(ctx, want, h)
	n := query.WantedNames(want, h.InSlots())
	if err != nil || len(held) < n {
		return nil, err
	}
	g := &locker.Grant{Locks: held[:n], Fence: h.Fence}
	if !options.TakesSlots(want, h.InSlots()) {
		return g, nil
	}
	take := max(1, want.Take)
	for _, name := range g.Locks {
		switch numbers, err := slotsHeldBy(ctx, want, h, name); {
		case err != nil:
			return nil, err
		case len(numbers) >= int(take):
			g.Slots = append(g.Slots, numbers[:take]...)
		case want.Take > 0: // without --take, a slot that was granted before format 6 needs no number
			return nil, nil
		}
	}
	return g, nil
}

// slotsHeldBy returns the slots that the outer hold h has in one lock. An exclusive hold has them all.
func slotsHeldBy(ctx context.Context, want *locker.Options, h Hold, name string) (numbers []uint32, err error) {
	if h.InSlots() {
		parts, err := partsOf(ctx, want, h)
		at := slices.IndexFunc(parts, func(p locker.HoldInfo) bool { return p.Lock == name })
		if at < 0 {
			return nil, err
		}
		return parts[at].Numbers, nil
	}
	l, err := locker.New(*want)
	if err != nil {
		return nil, exitcode.Misuse{Err: err}
	}
	why, _ := l.Why(ctx, name) // IPC::Locker has no stored count
	for n := range min(cmp.Or(why.Slots, want.Slots), transport.MaxTake) {
		numbers = append(numbers, n)
	}
	return numbers, nil
}

// LocksHeldBy asks the cluster which of the wanted locks belong to the outer hold h now.
func LocksHeldBy(ctx context.Context, want *locker.Options, h Hold) (held []string, err error) {
	for _, name := range want.Locks {
		o := *want
		o.User, o.Locks, o.Amounts = h.Owner, []string{name}, nil
		l, err := locker.New(o)
		if err != nil {
			return nil, exitcode.Misuse{Err: err}
		}
		fences, err := l.HeldFences(ctx)
		if err != nil {
			return nil, err
		}
		if slices.Contains(fences, h.Fence) {
			held = append(held, name)
		}
	}
	return held, nil
}
