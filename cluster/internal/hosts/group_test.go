package hosts

import (
	"testing"

	"github.com/lockerd/lockerd/fsm"
)

func TestSilentHostIsInDoubtUntilAllItsProgramsHaveHungUp(t *testing.T) {
	m := fsm.New()
	do := func(ask fsm.Ask, c fsm.Command) fsm.Result {
		return m.Apply(fsm.Entry{Proposals: []fsm.Proposal{{Ask: ask, Command: c}}}).Results[0]
	}
	do(fsm.Ask{}, fsm.UseFormat{Format: fsm.LatestFormat})
	node := do(fsm.Ask{}, fsm.NodeJoin{Name: "n1", Nonce: [16]byte{1}}).Node
	process := fsm.Process{Host: "c1", PID: 7}
	asks := map[string]fsm.Ask{"a": {Node: node, Seq: 1}, "b": {Node: node, Seq: 2}}
	for lock, ask := range asks {
		a := fsm.Acquire{Owner: "ann", Locks: []string{lock}, Process: process, Autounlock: true, Lease: 60_000}
		do(ask, a)
	}
	do(fsm.Ask{}, fsm.NoteHosts{Set: []fsm.Host{{Origin: process.Origin(), State: fsm.HostSilent, Heard: 1}}})
	view := func(f func(*fsm.Machine)) { f(m) }
	for lock, ask := range asks {
		if len(InDoubt(view)) != 1 {
			t.Fatalf("the host is not in doubt, although it has the lock %s", lock)
		}
		do(fsm.Ask{}, fsm.HangUp{Ask: ask, Grace: 30_000})
	}
	if got := InDoubt(view); len(got) > 0 || m.Counts().Holds != len(asks) {
		t.Errorf("got %+v and %d holds; want no doubt while both holds are about to end", got, m.Counts().Holds)
	}
}
