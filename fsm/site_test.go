package fsm

import (
	"testing"

	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/rules/ident"
)

func TestDrainCoversTheContainersOfItsHost(t *testing.T) {
	node := schema.Host{Origin: schema.Origin{Host: "worker.example", Boot: "b/" + ident.HostNamespace}, Node: true, Below: true}
	ask := func(lock, host, boot string) schema.Acquire {
		return schema.Acquire{Owner: host, Locks: []string{lock}, Block: true, Process: schema.Process{Host: host, PID: 7, Boot: boot}}
	}
	format, record, drain := schema.UseFormat{Format: schema.FormatSites}, schema.NoteHosts{Set: []schema.Host{node}}, schema.Pause{Scope: schema.ScopeHost, Name: "worker"}
	for _, order := range [][]schema.Command{{format, record, drain}, {format, drain, record}, {record, drain, format}} {
		for _, end := range []schema.Command{schema.Unpause{Scope: schema.ScopeHost, Name: "worker"}, schema.NoteHosts{Drop: []schema.Origin{node.Origin}}} {
			m := New()
			apply(m, schema.UseFormat{Format: schema.FormatOutages}, schema.Acquire{Owner: "first", Locks: []string{"a"}}, ask("a", "pod1", "b/77"))
			apply(m, order...)
			m, err := restoreFlawless(encode(t, m))
			if err != nil {
				t.Fatal(err)
			}
			apply(m, schema.Release{Owner: "first", Fence: 1}, ask("b", "pod2", "b/78"), ask("c", "pod3", "elsewhere/77"))
			mustCheck(t, m)
			if got := m.Counts(); got.Holds != 1 || len(m.Snapshot().Table(0).Away) != 2 {
				t.Errorf("%v: got %+v; want a hold only for the container of another host", order, got)
			}
			apply(m, end)
			mustCheck(t, m)
			if got := m.Counts(); got.Holds != 3 {
				t.Errorf("%v, %v: got %+v; want three holds", order, end, got)
			}
		}
	}
	m := New()
	apply(m, schema.UseFormat{Format: schema.FormatOutages}, record, drain, ask("a", "pod1", "b/77"))
	if m.Counts().Holds != 1 {
		t.Error("the log of an earlier format replays differently")
	}
}

func TestNodesOfOneBootKeepTheirOwnNames(t *testing.T) {
	const boot = "b/" + ident.HostNamespace
	m := New()
	apply(m, schema.UseFormat{Format: schema.FormatSites}, schema.NoteHosts{Set: []schema.Host{{Origin: schema.Origin{Host: "n1", Boot: boot}, Below: true}, {Origin: schema.Origin{Host: "n2", Boot: boot}, Below: true}}})
	for o, want := range map[schema.Origin]bool{{Host: "N1", Boot: ""}: true, {Host: "pod", Boot: "b/77"}: true, {Host: "n2", Boot: boot}: false, {Host: "old", Boot: "b" + schema.ByName}: false} {
		if m.Sites().Means("n1.", o) != want {
			t.Errorf("n1 means %v: want %v", o, want)
		}
	}
}
