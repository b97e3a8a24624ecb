package access

import (
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/conn/keys"
)

func TestBreakListsLimitTheRightsOfAnOperator(t *testing.T) {
	a := Open(Cluster{}, hclog.NewNullLogger())
	err := a.SetRules(t.Context(), []Rule{
		{Prefix: "pay/", Break: []string{"user:bob"}},
		{Prefix: "pay/test/", Break: []string{"*"}},
		{Prefix: "secret/", Break: []string{}, List: []string{}},
		{Prefix: "farm/", Take: []string{}},
	})
	if err != nil {
		t.Fatal(err)
	}
	ann := Caller{Role: keys.Operator, User: "ann"}
	granted := []Right{
		ToBreak("farm/a"), ToReclaim([]api.Hold{{Locks: []string{"farm/a"}, Failover: 1}, {Locks: []string{"pay/a"}}}),
		ToDrain(), ToPause(schema.ScopeHost, "pay/"), ToPause(schema.ScopeLock, "pay"), ToPause(schema.ScopePrefix, "farm/"),
		ToPause(schema.ScopePrefix, "pay/test/"), ToForget(), ToForget("a", "pay/test/a"), ToDismiss("farm/", true), ToReportUse("lic"),
	}
	denied := []Right{
		ToBreak("a", "pay/a"), ToPause(schema.ScopePrefix, ""), ToPause(schema.ScopePrefix, "pa"), ToPause(schema.ScopePrefix, "pay/a"), ToPause(schema.ScopeSlot, "pay/a"),
		ToForget("a", "secret/a"), ToForgetAny(), ToVacate("pay/a"), ToReclaim([]api.Hold{{Locks: []string{"pay/a"}, Failover: 1}}), ToDismiss("", true), ToReportUse("pay/lic"),
	}
	for i, r := range append(granted, denied...) {
		if a.Has(ann, r) != (i < len(granted)) || !a.Has(Caller{Role: keys.Admin}, r) || a.Has(Caller{Role: keys.Reader, User: "bob"}, r) {
			t.Errorf("%+v: want it for an administrator, for no reader, and for the operator: %v", r, i < len(granted))
		}
	}
	if n := a.Refusals(Permission); n != 0 {
		t.Errorf("Has has logged %d refusals", n)
	}
	for _, r := range denied {
		err := a.Require(ann, r)
		if !IsDenied(err) || strings.Contains(err.Error(), "secret") {
			t.Errorf("%+v: got %v, want a refusal that names no hidden lock", r, err)
		}
	}
	for lock, want := range map[string]string{"farm/a": "", "pay/a": "ann"} {
		_, user, err := a.MayDismiss(ann, "", schema.Selection{Lock: lock})
		if user != want || err != nil {
			t.Errorf("under %s, the operator dismisses the failures of %q (%v), want %q", lock, user, err, want)
		}
	}
}
