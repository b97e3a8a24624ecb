package check

import (
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/lockerd/lockerd/jepsen/internal/history"
	"github.com/lockerd/lockerd/jepsen/overlay"
)

// badHistories has a made-up history for each check, with the violation that the check must
// find.
var badHistories = map[string]func(s *script){
	"no slot is given twice":     func(s *script) { addPoolSteps(s, "ask 1 2 1; got 1 0; ask 2 2 1; got 2 0") },
	"no grant exceeds the count": func(s *script) { addPoolSteps(s, "ask 1 1 1; got 1 0; ask 2 1 1; got 2 1") },
	"no stopped slot is granted": func(s *script) { addPoolSteps(s, "stop 9 0; ok 9; ask 1 2 1; got 1 0") },
	"fences are unique": func(s *script) {
		s.get(0, "a", 1)
		s.put(0, "a", 1)
		s.get(1, "b", 1)
	},
	"fences grow": func(s *script) {
		s.get(0, "a", 2)
		s.put(0, "a", 2)
		s.get(1, "b", 1)
	},
	"what was released is over": func(s *script) {
		s.get(0, "a", 1)
		s.put(0, "a", 1)
		s.put(0, "a", 1)
	},
	"holds exclude each other": func(s *script) {
		s.get(0, "a", 1)
		s.get(1, "b", 2)
		s.put(0, "a", 1)
	},
	"no hold is lost": func(s *script) {
		s.get(0, "a", 1)
		s.event("released", "l", "a", 1, "process")
	},
	"servers tell one story": func(s *script) {
		s.get(0, "a", 1)
		s.events[1].Owner = "b"
	},
	"what was told was done": func(s *script) {
		s.get(0, "a", 1)
		s.put(0, "a", 1)
		s.op(0, history.Invoke, history.Acquire, "l", "a", 0)
		s.op(0, history.OK, history.Acquire, "l", "a", 9)
	},
	"first come, first served": func(s *script) {
		for _, ticket := range []uint64{1, 2} {
			s.events = append(s.events, history.Event{Node: "n1", Kind: "queued", Locks: []string{"l"}, Mode: "exclusive", Ticket: ticket})
		}
		s.events = append(s.events, history.Event{Node: "n1", Kind: "granted", Locks: []string{"l"}, Mode: "exclusive", Ticket: 2, Fence: 1})
	},
	"replicas agree":         func(s *script) { s.end.Digests[1].Digest = "bb" },
	"nothing is left behind": func(s *script) { s.end.Kept = []string{"a holds l"} },
	"it recovers":            func(s *script) { s.end.Recover = 0 },
	"nobody waits in vain": func(s *script) {
		s.op(9, history.Invoke, history.Acquire, "l", "z", 0)
		for f := range uint64(30) {
			s.get(1, "a", f+1)
			s.put(1, "a", f+1)
		}
		s.now += time.Minute
		s.op(9, history.Info, history.Acquire, "l", "z", 0)
	},
	"nobody is refused": func(s *script) {
		s.op(1, history.Invoke, history.Acquire, "l", "a", 0)
		s.add(history.Op{Process: 1, Type: history.Fail, F: history.Acquire, Locks: []string{"l"}, Owner: "a", Error: "the disk is full"})
	},
	"no server breaks down": func(s *script) { s.end.Logs = []string{"panic: oh"} },
	"linearizable (porcupine)": func(s *script) {
		s.get(0, "a", 1)
		s.add(history.Op{Process: 1, Type: history.Invoke, F: history.Read, Locks: []string{"l"}})
		s.add(history.Op{Process: 1, Type: history.OK, F: history.Read, Locks: []string{"l"}, Owner: ""})
		s.put(0, "a", 1)
	},
	"no element is lost": func(s *script) {
		s.end.Workload = "set"
		s.add(history.Op{Process: 1, Type: history.Invoke, F: history.Write, Value: "1"})
		s.add(history.Op{Process: 1, Type: history.OK, F: history.Write, Value: "1"})
	},
	"nothing piles up": func(s *script) {
		s.end.Growth = []Growth{{Node: "n1", Goroutines: [2]int{30, 530}, Files: [2]int{20, 20}}}
	},
	"nothing outlasts its end": func(s *script) {
		s.end.Loses = true
		s.get(0, "a", 1)
		s.ops[0].Limit = time.Second
		s.now += time.Minute
		s.event("released", "l", "a", 1, "limit")
	},
	"nothing stays frozen": func(s *script) {
		freezeFor(s, 500)
		addProbe(s, "fs:n1", 2*time.Second)
	},
	"nothing thaws early": func(s *script) {
		frozen := freezeFor(s, 5000)
		addProbe(s, "fs:n1", time.Microsecond)
		frozen(history.OK, history.Freeze, "thawed")
	},
	"nothing else is frozen": func(s *script) {
		freezeFor(s, 5000)
		addProbe(s, "fs:n2", 2*time.Second)
	},
	"live hosts stay on": func(s *script) {
		s.end.Workload = "poweroff"
		s.add(history.Op{Process: history.Nemesis, Type: history.Info, F: history.SwitchOff, Node: "a"})
	},
	"one job at a time": func(s *script) {
		s.end.Workload, s.end.Overlaps = "jobs", []Overlap{{Earlier: "a", Later: "b"}}
	},
	"no job runs twice":       func(s *script) { addAsks(s, false, ran(1, 1.1), ran(2, 2.1)) },
	"no skip without a run":   func(s *script) { addAsks(s, false, ran(1, 1.1), skip(20, 20.1)) },
	"each firing has one run": func(s *script) { addAsks(s, false, skip(1, 1.1)) },
	"faults were injected":    func(s *script) { s.end.Nemesis = true },
	"the workload did what it is for": func(s *script) {
		s.end.Workload = "timeout"
		s.get(0, "a", 1)
	},
}

// freezeFor adds an order that freezes a file system for ms milliseconds. The returned function
// adds further operations of the order.
func freezeFor(s *script, ms int) func(t history.Type, f, value string) {
	s.end.Workload = "freeze"
	note := history.Op{Process: 5, Locks: []string{"fs:n1"}, Limit: time.Duration(ms) * time.Millisecond}
	tell := func(t history.Type, f, value string) {
		op := note
		op.Type, op.F, op.Value = t, f, value
		s.add(op)
	}
	tell(history.Invoke, history.Freeze, "fsfreeze")
	tell(history.Info, history.Frozen, "")
	return tell
}

// addProbe adds a probe that the target answers after the given duration.
func addProbe(s *script, target string, took time.Duration) {
	s.now += took
	s.add(history.Op{Process: 6, Type: history.Info, F: history.Probe, Locks: []string{target}, Took: took})
}

// harnessChecks judge the harness and not the servers, so they have no mutant. They detect runs
// that tested nothing.
var harnessChecks = []string{"faults were injected", "the workload did what it is for"}

// Each check rejects its made-up history. Each check of the servers also has a mutant: a
// server with a deliberate fault that the check must find.
func TestEachCheckFindsItsFault(t *testing.T) {
	mutants := map[string]bool{}
	for _, m := range overlay.Mutants {
		if !isKnown(m.Check) {
			t.Errorf("mutant %s names a check that does not exist: %q", m.Name, m.Check)
		}
		mutants[m.Check] = true
	}
	for name := range maps.Keys(badHistories) {
		if !isKnown(name) {
			t.Errorf("a history is for a check that does not exist: %q", name)
		}
	}
	for _, c := range Checks {
		bad, want := badHistories[c.Name], Fail
		if bad == nil {
			t.Errorf("%s: has no entry in badHistories", c.Name)
			continue
		}
		if slices.Contains(harnessChecks, c.Name) {
			want = Undecided
		} else if !mutants[c.Name] {
			t.Errorf("%s: has no mutant", c.Name)
		}
		s := newScript()
		bad(s)
		if v := verdictOf(t, s, c.Name); v != want {
			t.Errorf("%s: got %s, want %s", c.Name, v, want)
		}
	}
}

// If a run was cut short, or if somebody has edited its files, parts may be missing. Such a
// run must not pass.
func TestIncompleteRunsGetAVerdict(t *testing.T) {
	full := newScript()
	full.get(0, "a", 1)
	for _, in := range []Input{
		{},
		{End: End{Agree: true}},
		{End: End{Agree: true}, Ops: full.ops},
		{End: full.end, Ops: full.ops[:1]},
		{End: full.end, Events: full.events},
		{End: End{Workload: "freeze", Agree: true}, Ops: full.ops},
	} {
		if Overall(All(in)) == Pass {
			t.Errorf("%+v passes", in)
		}
	}
}
