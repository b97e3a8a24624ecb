package access

import (
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
)

func TestMoveAfterNeedsARuleForEachLock(t *testing.T) {
	a := Open(Cluster{}, hclog.NewNullLogger())
	err := a.SetRules(t.Context(), []Rule{
		{Prefix: "a", MoveAfter: new(time.Minute)},
		{Prefix: "a/off", MoveAfter: new(time.Duration(0))},
		{Prefix: "a/private", Take: []string{"user:ann"}},
		{Prefix: "b", MoveAfter: new(time.Hour)},
	})
	if err != nil {
		t.Fatal(err)
	}
	for want, requests := range map[time.Duration][][]string{
		0:           {nil, {"c"}, {"a/off1"}, {"a", "c"}, {"b", "a/off"}},
		time.Minute: {{"a"}, {"a/of"}, {"a/private"}},
		time.Hour:   {{"a", "b"}, {"b", "a"}},
	} {
		for _, locks := range requests {
			if got := a.MoveAfter(locks...); got != want {
				t.Errorf("%q: got %v, want %v", locks, got, want)
			}
		}
	}
	err = a.SetRules(t.Context(), []Rule{{MoveAfter: new(time.Second)}})
	if err == nil || a.MoveAfter("a") != time.Minute {
		t.Errorf("a time that is too short gives %v, and has changed the rules to %v", err, a.MoveAfter("a"))
	}
}

func TestNodesWithAnotherMoveAfterHaveAnotherPolicy(t *testing.T) {
	policies := make(map[string]bool)
	times := []*time.Duration{nil, new(time.Duration(0)), new(time.Minute), new(time.Hour)}
	for _, d := range times {
		policies[Policy("", []Rule{{Prefix: "a", MoveAfter: d}})] = true
	}
	if len(policies) != len(times) {
		t.Errorf("%d different rules have the policies %v", len(times), policies)
	}
}

func TestMoveRulesOfHiddenLocksAreHidden(t *testing.T) {
	a := Open(Cluster{}, hclog.NewNullLogger())
	err := a.SetRules(t.Context(), []Rule{{Prefix: "open/", MoveAfter: new(time.Minute)}, {Prefix: "secret/", List: []string{"user:ann"}, MoveAfter: new(time.Minute)}})
	if got := a.MoveRules(At("192.0.2.1:1")); err != nil || len(got) != 1 || got[0].Prefix != "open/" {
		t.Errorf("got %v and %v, want only the rule for open/", got, err)
	}
}
