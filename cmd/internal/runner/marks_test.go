package runner

import (
	"errors"
	"testing"

	"github.com/lockerd/lockerd/freezer/checkpoint"
)

func TestOnlyTheContextThatEndedTheLastRunIsExact(t *testing.T) {
	s := &series{dir: t.TempDir(), name: "job", fence: 5}
	expect := func(event string, eventErr error, savedUnder uint64, want bool) {
		t.Helper()
		next := &series{dir: s.dir, name: s.name, fence: 9}
		got, err := next.ranAfter(&checkpoint.Manifest{Locks: []checkpoint.Lock{{Fence: savedUnder}}})
		if eventErr != nil || err != nil || got != want {
			t.Errorf("%s (%v): the job has run after the context of fence %d: %v, %v; want %v", event, eventErr, savedUnder, got, err, want)
		}
	}
	expect("an earlier release has left no mark", nil, 4, false)
	undo, err := s.markRun()
	undo()
	expect("a restore has failed", err, 4, false)
	_, err = s.markRun()
	expect("a restore has succeeded", err, 4, true)
	expect("a complete context has not ended the job", nil, 5, true)
	expect("it has ended the job", s.markSave(), 5, false)
	expect("a lost host has published late", nil, 4, true)
}

// The waiters would take the lost host's status for the job's, and would drop the successor's unfinished work.
func TestLostHostSeesASuccessorWithoutContexts(t *testing.T) {
	lost := &series{dir: t.TempDir(), name: "job", fence: 5}
	_, err := (&series{dir: lost.dir, name: lost.name, fence: 6}).markRun()
	if err != nil {
		t.Fatal(err)
	}
	err = lost.finish(0)
	if !errors.Is(err, errSuperseded) {
		t.Errorf("the lost host records its end: got %v, want %v", err, errSuperseded)
	}
	_, err = lost.takeOver(ending{})
	if err == nil {
		t.Error("the lost host may start the job beside its successor")
	}
}
