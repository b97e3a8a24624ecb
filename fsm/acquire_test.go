package fsm

import (
	"testing"

	"github.com/lockerd/lockerd/fsm/schema"
)

func TestPublicIDServesOnlyItsOwnRequest(t *testing.T) {
	for _, waits := range []bool{false, true} {
		b := newJobBench(t, schema.LatestFormat)
		if waits {
			b.do(schema.Acquire{Owner: "bob", Locks: []string{"a", "b"}, Choice: schema.All})
		}
		a := schema.Acquire{Owner: "ann", ID: schema.RequestID{1}, Locks: []string{"a", "b"}, Block: true, Process: schema.Process{Host: "h", PID: 7}, Proven: true, PublicID: true}
		first := b.do(a)
		a.Proven = false
		if r := b.do(a); r.Code != first.Code || r.Fence != first.Fence {
			t.Errorf("a repeat: got %+v, want %+v", r, first)
		}
		a.Process.PID, a.PublicID = 8, false
		if r := b.do(a); r.Code != schema.Refused {
			t.Errorf("another process: got %+v, want a refusal", r)
		}
	}
}

func TestRandomIDServesNoOtherProvenUser(t *testing.T) {
	b := newJobBench(t, schema.LatestFormat)
	a := schema.Acquire{Owner: "ann", ID: schema.RequestID{1}, Locks: []string{"a"}, Proven: true}
	b.do(a)
	a.User = "bob"
	if r := b.do(a); r.Code != schema.Refused {
		t.Errorf("another proven user: got %+v, want a refusal", r)
	}
	a.Proven = false
	if r := b.do(a); r.Code != schema.Granted {
		t.Errorf("the holder at another node: got %+v, want its hold", r)
	}
}

func TestStatedNameDismissesNoFailureOfAProvenUser(t *testing.T) {
	for _, proven := range []bool{false, true} {
		b := newJobBench(t, schema.LatestFormat)
		a := callRequest("deploy", "deploy", "db")
		a.Proven = proven
		b.do(schema.Release{Fence: b.do(a).Fence, Exit: schema.Exited(3)})
		c := schema.Dismiss{Selection: schema.Selection{Prefix: true, User: a.UserName()}, Stated: true}
		if r := b.do(c); (r.Code == schema.Refused) != proven || (r.Place == 0) != proven {
			t.Errorf("got %+v; want a refusal: %v", r, proven)
		}
		c.Stated = false
		if r := b.do(c); (r.Place == 1) != proven {
			t.Errorf("got %+v; want a failure that was still open: %v", r, proven)
		}
	}
}
