package console_test

import (
	"testing"

	"github.com/lockerd/lockerd/cluster/internal/access"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/conn/keys"
)

func TestStepsAreShownUnlessLockRulesHideThem(t *testing.T) {
	const page = "/console/lock?name=nightly"
	s := serve(t, access.Rule{Prefix: "hr/", List: []string{"role:reader"}})
	id := schema.RequestID{1}
	job := schema.Outer{Fence: s.Apply(schema.Acquire{Owner: "ann", Locks: []string{"nightly"}, ID: id}).Fence, ID: id}
	s.check(page, "", "!of this job")
	for _, step := range [][2]string{{"a", "vcs"}, {"b", "vcs"}, {"c", "vcs"}, {"d", "hr/secret"}} {
		s.Apply(schema.Acquire{Owner: step[0], Locks: step[1:], Block: true, Extras: schema.Extras{Inside: []schema.Outer{job}}})
	}
	s.await(page, "", "2 steps of this job wait for vcs")
	s.check(page, "", "1 step of this job holds vcs", "1 step of this job holds other locks")
	for _, path := range []string{page, "/v1/why?lock=nightly", "/v1/history"} {
		s.check(path, s.Token(keys.Reader), "hr/secret")
		s.check(path, "", "!secret")
	}
	s.check("/v1/history?lock=vcs", "", `"within"`)
}
