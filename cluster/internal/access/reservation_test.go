package access

import (
	"context"
	"testing"

	"github.com/hashicorp/go-hclog"

	"github.com/lockerd/lockerd/fsm/schema"
)

func TestOnlyTheProvenUserChangesAReservationByName(t *testing.T) {
	own := Hold{Fence: 7, Locks: []string{"board"}, User: "ann", Proven: true, TicketSeal: schema.Seal{1}}
	stated, job, other := own, own, own
	stated.Proven, job.TicketSeal, other.User = false, schema.Seal{}, "bob"
	ann := Caller{User: "ann", Account: "ann"}
	for name, c := range map[string]struct {
		caller  Caller
		holds   []Hold
		allowed bool
	}{
		"her own, beside others":  {ann, []Hold{job, other, own}, true},
		"a stated name":           {Caller{User: "ann"}, []Hold{own}, false},
		"another user":            {ann, []Hold{other}, false},
		"reserved by a namesake":  {ann, []Hold{stated}, false},
		"a job":                   {ann, []Hold{job}, false},
		"one of two reservations": {ann, []Hold{own, own}, false},
	} {
		a := Open(Cluster{Holds: func(context.Context, HoldQuery) ([]Hold, error) { return c.holds, nil }}, hclog.NewNullLogger())
		ticket, err := a.OwnReservation(t.Context(), c.caller, 0, []string{"board"})
		if IsDenied(err) == c.allowed || (ticket == schema.Ticket{Fence: 7, Seal: own.TicketSeal}) != c.allowed {
			t.Errorf("%s: got %v, %v; want allowed: %v", name, ticket, err, c.allowed)
		}
	}
}
