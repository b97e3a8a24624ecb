package main

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/options"
	"github.com/lockerd/lockerd/internal/rules/request"
	"github.com/lockerd/lockerd/transport"
)

// mixed is the mode in holdsVariable of a hold with amounts by name. Only the cluster knows its parts.
const mixed = "mixed"

// poolVariable returns the variable that has the job's slots of one pool.
func poolVariable(lock string) string {
	return slotsVariable + "_" + strings.Map(func(r rune) rune {
		if r >= 'a' && r <= 'z' || r >= 'A' && r <= 'Z' || r >= '0' && r <= '9' {
			return r
		}
		return '_'
	}, lock)
}

// slotVariables returns the changes to the environment for the slots of a grant. If two pools would have
// the same variable, it is unset: the numbers of one must not pass for those of the other.
func slotVariables(g client.Grant) (changes []string) {
	var parts []string
	index := make(map[string]int)
	for _, name := range g.Locks {
		numbers, variable := transport.JoinSlots(g.SlotsOf(name), 1), poolVariable(name)
		if numbers == "" {
			continue
		}
		parts = append(parts, numbers)
		if i, taken := index[variable]; taken {
			fmt.Fprintf(stderr, "lockersh: %s is not set, because it would stand for two pools; use %s\n", variable, slotsVariable)
			changes[i] = variable
			continue
		}
		index[variable] = len(changes)
		changes = append(changes, variable+"="+numbers)
	}
	if parts == nil {
		return nil
	}
	return append(changes, slotsVariable+"="+strings.Join(parts, ":"))
}

// mixedShareOf is shareOf if the request or the outer hold has amounts by name.
func (s *runState) mixedShareOf(ctx context.Context, h outerHold) (*client.Grant, error) {
	l, err := client.New(s.locker)
	if err != nil {
		return nil, misuse{err}
	}
	table, err := l.Table(ctx)
	at := slices.IndexFunc(table.Holds, func(o client.HoldInfo) bool { return o.Fence == h.Fence && o.Owner == h.owner })
	if err != nil || at < 0 {
		return nil, err
	}
	if outer := table.Holds[at]; len(outer.Numbers) == 0 && s.locker.Amounts == nil { // a guest, which has its parent's mode
		h.mode = outer.Mode
		if !s.fitsInto(h) {
			return nil, nil
		}
		return s.shareOf(ctx, h)
	}
	g := &client.Grant{Fence: h.Fence}
	for _, name := range s.locker.Locks {
		numbers, covered := s.partOf(table.Holds[at], name)
		if !covered {
			continue
		}
		g.Locks, g.Slots, g.Takes = append(g.Locks, name), append(g.Slots, numbers...), append(g.Takes, uint32(len(numbers)))
		if len(g.Locks) == s.wantedNames(len(g.Slots) > 0) {
			return g, nil
		}
	}
	return nil, nil
}

// partOf reports whether a hold covers what the request wants of one lock, and returns the slots for it.
func (s *runState) partOf(h client.HoldInfo, name string) (numbers []uint32, covered bool) {
	i := slices.Index(h.Locks, name)
	if i < 0 {
		return nil, false
	}
	mode, take := h.Mode, options.TakeOf(&s.locker, name)
	if i < len(h.Modes) {
		mode = h.Modes[i]
	}
	numbers = request.NumbersOf(h.Numbers, h.Takes, h.Locks, name)
	if take == 0 {
		return numbers, mode == exclusive || mode == "shared" && s.locker.Shared
	}
	if mode == exclusive && numbers == nil {
		for n := range min(take, cmp.Or(s.locker.Amounts[name].Slots, s.locker.Slots)) {
			numbers = append(numbers, n)
		}
	}
	return numbers[:min(int(take), len(numbers))], len(numbers) >= int(take)
}

// checkWholeRelease returns an error if --take names another amount than the hold has.
func (s *runState) checkWholeRelease(h client.HoldInfo) error {
	for _, name := range h.Locks {
		named := cmp.Or(s.locker.Amounts[name].Take, s.locker.Take)
		held := len(request.NumbersOf(h.Numbers, h.Takes, h.Locks, name))
		if len(h.Numbers) == 0 && len(s.locker.Locks) > 1 {
			held = len(h.Locks) // --take has counted names
		}
		if named != 0 && int(named) != held {
			return fmt.Errorf("nothing was released, because --take %d is not what the hold of %s has: a hold ends as a whole, so leave out --take", named, showNames(h.Locks))
		}
	}
	return nil
}
