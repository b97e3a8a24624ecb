package view

import (
	"strings"
	"testing"

	"github.com/lockerd/lockerd/fsm"
)

// Until its ticket is stored, a reservation has a process and a lease, as a running job has.
func TestReservationIsNoReplicaOfAService(t *testing.T) {
	seal := fsm.Seal{1}
	reserve := func(job string) fsm.Acquire {
		a := fsm.Acquire{Owner: "a_1_ann", Locks: []string{"web"}, Call: fsm.Call{Name: job, Digest: 1}}
		a.Process, a.Autounlock, a.Lease = fsm.Process{Host: "a", PID: 1}, true, 30_000
		a.Terms = &fsm.Terms{Pass: fsm.Pass{Seal: seal}}
		return a
	}
	for name, c := range map[string]struct {
		commands []fsm.Command
		why      string
	}{
		"new":                 {[]fsm.Command{reserve("")}, "no job name"},
		"new, of another job": {[]fsm.Command{reserve("backup")}, "its job is backup"},
		"finished":            {[]fsm.Command{reserve(""), fsm.Reserve{Pass: fsm.Pass{Fence: 1, Seal: seal}}}, "reserv"},
	} {
		t.Run(name, func(t *testing.T) {
			s, err := Service(tableAfter(t, c.commands...), 5000, ServiceQuery{Lock: []byte("web"), Job: []byte("web")})
			if err != nil || s.Running != 0 || len(s.OtherHolds) != 1 || !strings.Contains(s.OtherHolds[0].Why, c.why) {
				t.Errorf("got %+v, %v; want no running job, and one other hold with the reason %q", s, err, c.why)
			}
		})
	}
}
