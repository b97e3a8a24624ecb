package console_test

import (
	"testing"

	"github.com/lockerd/lockerd/fsm/schema"
)

func TestHealthyStandbysAreMarkedAndAreNoLongWaits(t *testing.T) {
	s := serve(t)
	replica := func(owner, job string) schema.Acquire {
		return schema.Acquire{Owner: owner, Locks: []string{"web"}, Call: schema.Call{Name: job, Digest: 1}, Lease: 600_000, Block: true, Standby: true}
	}
	s.Apply(replica("ann", "web"))
	s.Apply(replica("bob", "web"))
	s.check("/", "", "Only the standbys of healthy jobs wait.", "!(first:")
	s.check("/console/lock?name=web", "", "bob", ">standby<")
	s.check("/v1/locks", "", `"standby":true`)
	s.Apply(replica("cyd", "other"))
	s.check("/", "", "(first: cyd)")
}
