package fsm

import (
	"reflect"
	"slices"
	"strings"
	"testing"
)

func fullHost() Host {
	return Host{
		Origin: Origin{"n1", "b1"}, State: HostSilent, Heard: 300, Note: "note", Node: true, Alias: "n1.example", Below: true,
		Computer: Computer{"system", "cards", "192.0.2.1"}, Cloned: true,
	}
}

func TestForgetEndsOnlyTheClaimsOfItsOrigins(t *testing.T) {
	m, dead := New(), Origin{"n1", "b1"}
	take := func(owner, lock, boot string) Acquire {
		return Acquire{Owner: owner, Locks: []string{lock}, Block: true, Process: Process{Host: "n1", Boot: boot, PID: 7}, Extras: Extras{Notice: 1000}}
	}
	apply(m, UseFormat{Format: FormatHosts}, take("dead", "a", "b1"), take("dead waiter", "a", "b1"), take("next", "a", "b2"),
		take("clone", "b", "b2"), take("saved", "c", "b1"), take("later", "d", "b1"), Suspend{Fence: 3, By: "root", Context: "/job", ContextID: "1"})
	apply(m, Forget{Origins: []Origin{dead, dead}, Fence: 3, By: "root"})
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
	m, other := New(), Host{Origin: Origin{Host: "a"}}
	apply(m, UseFormat{Format: FormatHosts}, NoteHosts{Set: []Host{fullHost(), other}})
	before := m.Snapshot()
	apply(m, NoteHosts{Drop: []Origin{other.Origin}})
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
	for _, f := range reflect.VisibleFields(reflect.TypeFor[Host]()) {
		if f.Type.Kind() == reflect.String {
			reflect.ValueOf(&h).Elem().FieldByIndex(f.Index).SetString(strings.Repeat("x", MaxHost))
		}
	}
	for _, c := range []Command{
		NoteHosts{Drop: slices.Repeat([]Origin{h.Origin}, MaxNoted), Set: slices.Repeat([]Host{h}, MaxNoted)},
		Forget{Origins: slices.Repeat([]Origin{h.Origin}, MaxForgotten), By: strings.Repeat("x", MaxOwner)},
	} {
		if _, _, err := DecodeProposal(AppendProposal(nil, Proposal{Command: c})); err != nil || Validate(c) != nil {
			t.Errorf("%T: %v, %v", c, err, Validate(c))
		}
	}
}

func TestOlderNodesGetNoAddedBoot(t *testing.T) {
	c, err := ForFormat(Acquire{Process: Process{Boot: "b1" + ByName}}, FormatRuns)
	if err != nil || c.(Acquire).Process.Boot != "" {
		t.Errorf("got %+v, %v", c, err)
	}
}
