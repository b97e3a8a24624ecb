package fsm

import (
	"testing"

	"github.com/lockerd/lockerd/internal/rules/ident"
)

func TestDrainCoversTheContainersOfItsHost(t *testing.T) {
	node := Host{Origin: Origin{"worker.example", "b/" + ident.HostNamespace}, Node: true, Below: true}
	ask := func(lock, host, boot string) Acquire {
		return Acquire{Owner: host, Locks: []string{lock}, Block: true, Process: Process{Host: host, PID: 7, Boot: boot}}
	}
	format, record, drain := UseFormat{formatSites}, NoteHosts{Set: []Host{node}}, Pause{Scope: ScopeHost, Name: "worker"}
	for _, order := range [][]Command{{format, record, drain}, {format, drain, record}, {record, drain, format}} {
		for _, end := range []Command{Unpause{ScopeHost, "worker"}, NoteHosts{Drop: []Origin{node.Origin}}} {
			m := New()
			apply(m, UseFormat{FormatOutages}, Acquire{Owner: "first", Locks: []string{"a"}}, ask("a", "pod1", "b/77"))
			apply(m, order...)
			m, err := restoreFlawless(encode(t, m))
			if err != nil {
				t.Fatal(err)
			}
			apply(m, Release{Owner: "first", Fence: 1}, ask("b", "pod2", "b/78"), ask("c", "pod3", "elsewhere/77"))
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
	apply(m, UseFormat{FormatOutages}, record, drain, ask("a", "pod1", "b/77"))
	if m.Counts().Holds != 1 {
		t.Error("the log of an earlier format replays differently")
	}
}

func TestNodesOfOneBootKeepTheirOwnNames(t *testing.T) {
	const boot = "b/" + ident.HostNamespace
	m := New()
	apply(m, UseFormat{formatSites}, NoteHosts{Set: []Host{{Origin: Origin{"n1", boot}, Below: true}, {Origin: Origin{"n2", boot}, Below: true}}})
	for o, want := range map[Origin]bool{{"N1", ""}: true, {"pod", "b/77"}: true, {"n2", boot}: false, {"old", "b" + ByName}: false} {
		if m.Sites().Means("n1.", o) != want {
			t.Errorf("n1 means %v: want %v", o, want)
		}
	}
}
