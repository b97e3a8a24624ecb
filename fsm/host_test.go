package fsm

import (
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/rules/ident"
)

func fullHost() schema.Host {
	return schema.Host{
		Origin: schema.Origin{Host: "n1", Boot: "b1"}, State: schema.HostSilent, Heard: 300, Note: "note", Node: true, Alias: "n1.example", Below: true,
		Computer: schema.Computer{System: "system", Cards: "cards", IP: "192.0.2.1"}, Cloned: true,
	}
}

func TestForgetEndsOnlyTheClaimsOfItsOrigins(t *testing.T) {
	m, dead := New(), schema.Origin{Host: "n1", Boot: "b1"}
	take := func(owner, lock, boot string) schema.Acquire {
		return schema.Acquire{Owner: owner, Locks: []string{lock}, Block: true, Process: schema.Process{Host: "n1", Boot: boot, PID: 7}, Extras: schema.Extras{Notice: 1000}}
	}
	apply(m, schema.UseFormat{Format: schema.FormatHosts}, take("dead", "a", "b1"), take("dead waiter", "a", "b1"), take("next", "a", "b2"),
		take("clone", "b", "b2"), take("saved", "c", "b1"), take("later", "d", "b1"), schema.Suspend{Fence: 3, By: "root", Context: "/job", ContextID: "1"})
	apply(m, schema.Forget{Origins: []schema.Origin{dead, dead}, Fence: 3, By: "root"})
	mustCheck(t, m)
	var owners []string
	for _, h := range m.Snapshot().Holds() {
		owners = append(owners, h.Owner)
	}
	if want := []string{"next", "clone", "saved", "later"}; !slices.Equal(owners, want) || m.Counts().Waits != 0 {
		t.Errorf("got the holders %q and %d waiters, want %q and none", owners, m.Counts().Waits, want)
	}
}

func TestRecordsOfHostsSurviveASnapshot(t *testing.T) {
	m, other := New(), schema.Host{Origin: schema.Origin{Host: "a"}}
	apply(m, schema.UseFormat{Format: schema.FormatHosts}, schema.NoteHosts{Set: []schema.Host{fullHost(), other}})
	before := m.Snapshot()
	apply(m, schema.NoteHosts{Drop: []schema.Origin{other.Origin}})
	restored, err := restoreFlawless(encode(t, m))
	if err != nil {
		t.Fatal(err)
	}
	if got := restored.Hosts(); len(got) != 1 || *got[0] != fullHost() || before.Table(0).Hosts.Find(other.Origin) == nil {
		t.Errorf("got %v, and %v in an earlier snapshot", got, before.Table(0).Hosts)
	}
}

func TestLargestCommandsAboutHostsCanBeDecoded(t *testing.T) {
	h := fullHost()
	for _, f := range reflect.VisibleFields(reflect.TypeFor[schema.Host]()) {
		if f.Type.Kind() == reflect.String {
			reflect.ValueOf(&h).Elem().FieldByIndex(f.Index).SetString(strings.Repeat("x", schema.MaxHost))
		}
	}
	for _, c := range []schema.Command{
		schema.NoteHosts{Drop: slices.Repeat([]schema.Origin{h.Origin}, schema.MaxNoted), Set: slices.Repeat([]schema.Host{h}, schema.MaxNoted)},
		schema.Forget{Origins: slices.Repeat([]schema.Origin{h.Origin}, schema.MaxForgotten), By: strings.Repeat("x", schema.MaxOwner)},
	} {
		if _, _, err := schema.DecodeProposal(schema.AppendProposal(nil, schema.Proposal{Command: c})); err != nil || schema.Validate(c) != nil {
			t.Errorf("%T: %v, %v", c, err, schema.Validate(c))
		}
	}
}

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
