package main

import (
	"strings"
	"testing"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/internal/settings/getopt"
)

func TestWaitersAtTheCapAreNotCalledDeferred(t *testing.T) {
	var out strings.Builder
	p := program{out: &getopt.Output{Writer: &out}}
	p.printPoolUsers(api.Pool{PerUser: 2}, []api.PoolUser{
		{User: "ann", Slots: 2, Waiters: 60, Deferred: 60}, {User: "eve", Slots: 2}, {User: "bob", Slots: 1, Waiters: 3, Deferred: 2},
	})
	const want = "USER SLOTS WAITING ann 2 60 (at the cap) eve 2 0 bob 1 3 (2 deferred)"
	if got := strings.Join(strings.Fields(out.String()), " "); got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
