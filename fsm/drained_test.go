package fsm

import (
	"slices"
	"testing"

	"github.com/lockerd/lockerd/fsm/schema"
)

func TestDrainKnowsWhenAnotherMachineHasItsName(t *testing.T) {
	up := func(boot, system, cards string) schema.Host {
		return schema.Host{Origin: schema.Origin{Host: "w1.example", Boot: boot}, Node: true, Computer: schema.Computer{System: system, Cards: cards, IP: boot}}
	}
	old := up("1", "a", "x")
	silent := old
	silent.State = schema.HostSilent
	set := func(list ...schema.Host) schema.Command { return schema.NoteHosts{Set: list} }
	next := func(h schema.Host) schema.Command {
		return schema.NoteHosts{Drop: []schema.Origin{old.Origin}, Set: []schema.Host{h}}
	}
	format, drain, other := schema.UseFormat{Format: schema.FormatDrainedComputers}, schema.Pause{Scope: schema.ScopeHost, Name: "w1"}, up("2", "b", "y")
	for name, c := range map[string]struct {
		commands  []schema.Command
		inherited bool
	}{
		"a new instance":           {[]schema.Command{format, set(old), drain, next(other)}, true},
		"a copy of the image":      {[]schema.Command{format, set(old), drain, next(up("2", "a", "y"))}, true},
		"a reinstallation":         {[]schema.Command{format, set(old), drain, next(up("2", "b", "x"))}, true},
		"the old one is silent":    {[]schema.Command{format, set(old), drain, set(silent, other)}, true},
		"drained while silent":     {[]schema.Command{format, set(silent), drain, next(other)}, true},
		"drained before it came":   {[]schema.Command{format, drain, set(old), next(other)}, true},
		"drained before upgrade":   {[]schema.Command{schema.UseFormat{Format: schema.FormatDrainedComputers - 1}, set(old), drain, format, next(other)}, true},
		"an earlier format":        {[]schema.Command{schema.UseFormat{Format: schema.FormatDrainedComputers - 1}, set(old), drain, next(other)}, false},
		"a reboot":                 {[]schema.Command{format, set(old), drain, next(up("2", "a", "x"))}, false},
		"unknown cards":            {[]schema.Command{format, set(old), drain, next(up("2", "a", ""))}, false},
		"an unknown computer":      {[]schema.Command{format, set(old), drain, next(up("2", "", ""))}, false},
		"both are connected":       {[]schema.Command{format, set(old), drain, set(other)}, false},
		"the drain is repeated":    {[]schema.Command{format, set(old), drain, set(silent, other), drain}, false},
		"only locks are held back": {[]schema.Command{format, set(old), schema.Pause{}, next(other), schema.Pause{Scope: schema.ScopeHost, Name: "w1.elsewhere"}}, false},
	} {
		m := New()
		for _, command := range c.commands {
			apply(m, command)
			mustCheck(t, m)
			var err error
			if m, err = restoreFlawless(encode(t, m)); err != nil {
				t.Fatalf("%s: %v", name, err)
			}
		}
		if got := m.InheritedDrains(); slices.Equal(got, []string{"w1"}) != c.inherited || len(m.Pauses()) == 0 {
			t.Errorf("%s: got %q, and the pauses %v", name, got, m.Pauses())
		}
	}
}

func TestRepeatedDrainLeavesASnapshotAsItWas(t *testing.T) {
	record := func(system string) schema.Command {
		return schema.NoteHosts{Set: []schema.Host{{Origin: schema.Origin{Host: "w1", Boot: "1"}, Node: true, Computer: schema.Computer{System: system}}}}
	}
	m, drain := New(), schema.Pause{Scope: schema.ScopeHost, Name: "w1"}
	apply(m, schema.UseFormat{Format: schema.LatestFormat}, record("a"), drain)
	before := m.Snapshot()
	apply(m, record("b"), drain)
	if got := before.Table(0).Pauses[0].Computer.System; got != "a" {
		t.Errorf("the snapshot has the system %q, want a", got)
	}
}
