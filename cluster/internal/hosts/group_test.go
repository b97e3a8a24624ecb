package hosts

import (
	"testing"

	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
)

func TestSilentHostIsInDoubtUntilAllItsProgramsHaveHungUp(t *testing.T) {
	m := fsm.New()
	do := func(ask schema.Ask, c schema.Command) schema.Result {
		return m.Apply(schema.Entry{Proposals: []schema.Proposal{{Ask: ask, Command: c}}}).Results[0]
	}
	do(schema.Ask{}, schema.UseFormat{Format: schema.LatestFormat})
	node := do(schema.Ask{}, schema.NodeJoin{Name: "n1", Nonce: [16]byte{1}}).Node
	process := schema.Process{Host: "c1", PID: 7}
	asks := map[string]schema.Ask{"a": {Node: node, Seq: 1}, "b": {Node: node, Seq: 2}}
	for lock, ask := range asks {
		a := schema.Acquire{Owner: "ann", Locks: []string{lock}, Process: process, Autounlock: true, Lease: 60_000}
		do(ask, a)
	}
	do(schema.Ask{}, schema.NoteHosts{Set: []schema.Host{{Origin: process.Origin(), State: schema.HostSilent, Heard: 1}}})
	view := func(f func(*fsm.View)) { f(&m.View) }
	for lock, ask := range asks {
		if len(InDoubt(view)) != 1 {
			t.Fatalf("the host is not in doubt, although it has the lock %s", lock)
		}
		do(schema.Ask{}, schema.HangUp{Ask: ask, Grace: 30_000})
	}
	if got := InDoubt(view); len(got) > 0 || m.Counts().Holds != len(asks) {
		t.Errorf("got %+v and %d holds; want no doubt while both holds are about to end", got, m.Counts().Holds)
	}
}
