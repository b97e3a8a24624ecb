package keep

import (
	"context"
	"errors"
	"testing"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/internal/conn/seek"
)

func TestWholeHoldIsToldFromSlotsAndSharedHolds(t *testing.T) {
	plain := client.Grant{Locks: []string{"a", "b"}}
	pool := client.Grant{Locks: []string{"a"}, Slots: []uint32{0, 1}}
	mixed := client.Grant{Locks: []string{"a", "b"}, Slots: []uint32{0}, Takes: []uint32{1, 0}}
	amount := client.Options{Amounts: map[string]client.Amount{"a": {Take: 1}}}
	for name, c := range map[string]struct {
		request client.Options
		grant   client.Grant
		whole   bool
	}{
		"a lock":                  {client.Options{}, plain, true},
		"two names":               {client.Options{Take: 2}, plain, true},
		"a whole pool":            {client.Options{}, pool, true},
		"a lock beside slots":     {amount, mixed, true},
		"a shared lock":           {client.Options{Shared: true}, plain, false},
		"a slot":                  {client.Options{Slots: 4}, pool, false},
		"slots of a stored count": {client.Options{Take: 2}, pool, false},
		"slots by name":           {amount, pool, false},
		"the slots of a parent":   {client.Options{Ticket: "ticket"}, pool, false},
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

func (a refusedAnchor) Take(context.Context, *client.Locker) error { return a.err }

// A job gives up its automatic pin only on evidence that its host has no node.
func TestNodeThatDoesNotAnswerStillCounts(t *testing.T) {
	for err, noNode := range map[error]bool{
		client.ErrElsewhere: true,
		errors.Join(client.ErrElsewhere, client.ErrNodeDown):  false,
		errors.Join(client.ErrElsewhere, seek.ErrWatcherAway): false,

		client.ErrUnsupported:    false,
		context.DeadlineExceeded: false,
	} {
		if got := NewHold(t.Context(), nil, refusedAnchor{err: err}).noNode; got != noNode {
			t.Errorf("%v: got %v", err, got)
		}
	}
}
