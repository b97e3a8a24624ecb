package fsm

import (
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/fsm/schema"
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
