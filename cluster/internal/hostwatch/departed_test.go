package hostwatch

import (
	"fmt"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/evidence"
	"github.com/lockerd/lockerd/cluster/internal/hosts"
	"github.com/lockerd/lockerd/fsm/schema"
)

// wantOver checks which boots the table knows, and whether they are over.
func (s *site) wantOver(want string) {
	s.Helper()
	over := map[string]bool{}
	for _, u := range hosts.Uptimes(s.m.Hosts()) {
		over[u.Boot] = u.Over
	}
	if got := fmt.Sprint(over); got != "map["+want+"]" {
		s.Fatalf("got %s, want %s", got, want)
	}
}

func TestBootIsOverOnlyOnEvidence(t *testing.T) {
	computer := schema.Computer{System: "s", Cards: "c", IP: "192.0.2.1"}
	silent := func(s *site) {
		s.boot("n", "1", computer)
		delete(s.nodes, "1")
		s.pass(600)
		s.elect()
		s.pass(10)
		s.wantOver("1:false")
	}
	scene(t, "forget without claims", func(s *site) {
		silent(s)
		s.forget(api.ForgetRequest{Host: "n", DryRun: true}, "<nil>")
		s.wantOver("1:false")
		s.forget(api.ForgetRequest{Host: "n"}, "<nil>")
		s.elect()
		s.pass(10)
		s.wantOver("1:true")
		if got := hosts.Groups(s.m.Hosts(), s.m.Origins()); len(got) > 0 {
			s.Errorf("the list of hosts shows %v", got)
		}
		s.boot("n", "1", computer) // the operator was wrong
		s.wantOver("1:false")
	})
	scene(t, "reboot", func(s *site) {
		silent(s)
		s.boot("n", "2", computer, "1")
		s.wantOver("1:true 2:false")
	})
	scene(t, "clone", func(s *site) {
		silent(s)
		s.boot("n", "2", schema.Computer{System: "s", Cards: "d", IP: "192.0.2.2"}, "1")
		s.forget(api.ForgetRequest{Host: "n"}, "still answers")
		s.wantOver("1:false 2:false")
		s.forget(api.ForgetRequest{Host: "n", Boot: "1"}, "<nil>")
		s.wantOver("1:true 2:false")
	})
	for want, failure := range map[string]error{"1:true": nil, "1:false": evidence.ErrAnswered} {
		scene(t, "power-off", func(s *site) {
			s.offError = failure
			s.boot("n", "1", computer)
			s.take("a", "n", "1")
			s.take("a", "other", "9")
			delete(s.nodes, "1")
			s.pass(100)
			s.wantOver(want)
		})
	}
	scene(t, "a client cannot forge a mark", func(s *site) {
		silent(s)
		s.take("a", "n", hosts.DepartureRecord(schema.Host{Origin: schema.Origin{Boot: "1"}, Node: true}, true, time.Now()).Boot)
		s.pass(20)
		s.wantOver("1:false")
	})
}

// listedRecords counts the table's records, except those of departures.
func (s *site) listedRecords() (n int) {
	for _, r := range s.m.Hosts() {
		if _, departed := hosts.UptimeIn(r); !departed {
			n++
		}
	}
	return n
}
