package view

import (
	"strings"
	"testing"

	"github.com/lockerd/lockerd/fsm/schema"
)

// Until its ticket is stored, a reservation has a process and a lease, as a running job has.
func TestReservationIsNoReplicaOfAService(t *testing.T) {
	seal := schema.Seal{1}
	reserve := func(job string) schema.Acquire {
		a := schema.Acquire{Owner: "a_1_ann", Locks: []string{"web"}, Call: schema.Call{Name: job, Digest: 1}}
		a.Process, a.Autounlock, a.Lease = schema.Process{Host: "a", PID: 1}, true, 30_000
		a.Terms = &schema.Terms{Ticket: schema.Ticket{Seal: seal}}
		return a
	}
	for name, c := range map[string]struct {
		commands []schema.Command
		why      string
	}{
		"new":                 {[]schema.Command{reserve("")}, "no job name"},
		"new, of another job": {[]schema.Command{reserve("backup")}, "its job is backup"},
		"finished":            {[]schema.Command{reserve(""), schema.Reserve{Ticket: schema.Ticket{Fence: 1, Seal: seal}}}, "reserv"},
	} {
		t.Run(name, func(t *testing.T) {
			s, err := Service(&tableAfter(t, c.commands...).View, 5000, ServiceQuery{Lock: []byte("web"), Job: []byte("web")})
			if err != nil || s.Running != 0 || len(s.OtherHolds) != 1 || !strings.Contains(s.OtherHolds[0].Why, c.why) {
				t.Errorf("got %+v, %v; want no running job, and one other hold with the reason %q", s, err, c.why)
			}
		})
	}
}
