package keep

import (
	"context"
	"errors"
	"testing"

	"github.com/lockerd/lockerd/internal/conn/seek"
	"github.com/lockerd/lockerd/internal/holding/locker"
)

func TestWholeHoldIsToldFromSlotsAndSharedHolds(t *testing.T) {
	plain := locker.Grant{Locks: []string{"a", "b"}}
	pool := locker.Grant{Locks: []string{"a"}, Slots: []uint32{0, 1}}
	mixed := locker.Grant{Locks: []string{"a", "b"}, Slots: []uint32{0}, Takes: []uint32{1, 0}}
	amount := locker.Options{Amounts: map[string]locker.Amount{"a": {Take: 1}}}
	for name, c := range map[string]struct {
		request locker.Options
		grant   locker.Grant
		whole   bool
	}{
		"a lock":                  {locker.Options{}, plain, true},
		"two names":               {locker.Options{Take: 2}, plain, true},
		"a whole pool":            {locker.Options{}, pool, true},
		"a lock beside slots":     {amount, mixed, true},
		"a shared lock":           {locker.Options{Shared: true}, plain, false},
		"a slot":                  {locker.Options{Slots: 4}, pool, false},
		"slots of a stored count": {locker.Options{Take: 2}, pool, false},
		"slots by name":           {amount, pool, false},
		"the slots of a parent":   {locker.Options{Ticket: "ticket"}, pool, false},
	} {
		if got := IsWhole(&c.request, c.grant); got != c.whole {
			t.Errorf("%s: got %v", name, got)
		}
	}
}

type refusedAnchor struct {
	Anchor
	err error
}

func (a refusedAnchor) Take(context.Context, *locker.Locker) error { return a.err }

// A job gives up its automatic pin only on evidence that its host has no node.
func TestNodeThatDoesNotAnswerStillCounts(t *testing.T) {
	for err, noNode := range map[error]bool{
		locker.ErrElsewhere: true,
		errors.Join(locker.ErrElsewhere, locker.ErrNodeDown):  false,
		errors.Join(locker.ErrElsewhere, seek.ErrWatcherAway): false,

		locker.ErrUnsupported:    false,
		context.DeadlineExceeded: false,
	} {
		if got := NewHold(t.Context(), nil, refusedAnchor{err: err}).noNode; got != noNode {
			t.Errorf("%v: got %v", err, got)
		}
	}
}
