package fsm

import (
	"testing"

	"github.com/lockerd/lockerd/fsm/schema"
)

func TestOnlyItsUserReplacesTheSealOfAScript(t *testing.T) {
	for _, waits := range []bool{false, true} {
		b := newJobBench(t, schema.LatestFormat)
		a := schema.Acquire{Owner: "ann", ID: schema.RequestID{1}, Locks: []string{"a"}, Block: true, Proven: true, PublicID: true}
		if waits {
			b.do(schema.Acquire{Owner: "bob", Locks: a.Locks})
		}
		for i, c := range []struct {
			user       string
			sent, want schema.Seal
		}{{"", schema.Seal{1}, schema.Seal{1}}, {"", schema.Seal{}, schema.Seal{1}}, {"root", schema.Seal{2}, schema.Seal{1}}, {"", schema.Seal{3}, schema.Seal{3}}} {
			a.User, a.HolderSeal = c.user, c.sent
			b.do(a)
			holds, waiters := b.m.ClaimsOfOwner(a.Owner, a.Locks)
			var got schema.Seal
			if waits {
				got = waiters[0].Request.HolderSeal
			} else {
				got = holds[0].HolderSeal()
			}
			if got != c.want {
				t.Errorf("request %d (waits: %v): got the seal %x, want %x", i, waits, got, c.want)
			}
		}
	}
}
