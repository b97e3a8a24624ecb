package check

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/anishathalye/porcupine"

	"github.com/lockerd/lockerd/jepsen/internal/history"
	"github.com/lockerd/lockerd/jepsen/internal/model"
)

// acquire adds an acquire and its answer. The last arguments are the granted locks, and both
// streams get an event for the grant. If no locks are given, the answer is "busy".
func (s *script) acquire(call history.Op, fence uint64, got ...string) {
	call.Type, call.F = history.Invoke, history.Acquire
	s.add(call)
	call.Type = history.Fail
	if len(got) == 0 {
		call.Error = history.Busy
		s.add(call)
		return
	}
	for _, n := range []string{"n1", "n2"} {
		s.events = append(s.events, history.Event{Time: s.now, Node: n, Kind: "granted", Locks: got, Owner: call.Owner, Fence: fence})
	}
	s.end.Fence = max(s.end.Fence, fence)
	call.Type, call.Locks, call.Fence = history.OK, got, fence
	s.add(call)
}

// Shared holds, slots, and requests for several locks each have a model of their own.
func TestEachKindOfRequestHasItsModel(t *testing.T) {
	two := []string{"l0", "l1"}
	slot := func(p int, owner string) history.Op {
		return history.Op{Process: p, Owner: owner, Locks: []string{"l"}, Mode: "slots", Slots: 2, Try: true}
	}
	read := func(p int, owner string) history.Op {
		return history.Op{Process: p, Owner: owner, Locks: []string{"l"}, Mode: "shared", Try: true}
	}
	oneOf := func(p int, owner string) history.Op {
		return history.Op{Process: p, Owner: owner, Locks: two, Try: true}
	}
	allOf := func(p int, owner string) history.Op {
		op := oneOf(p, owner)
		op.All = true
		return op
	}
	for name, c := range map[string]struct {
		setup func(s *script)
		want  Verdict
	}{
		"slots": {func(s *script) {
			s.acquire(slot(0, "a"), 1, "l")
			s.acquire(slot(1, "b"), 2, "l")
			s.acquire(slot(2, "c"), 0)
		}, Pass},
		"more holds than slots": {func(s *script) {
			s.acquire(slot(0, "a"), 1, "l")
			s.acquire(slot(1, "b"), 2, "l")
			s.acquire(slot(2, "c"), 3, "l")
		}, Fail},
		"busy with a free slot": {func(s *script) {
			s.acquire(slot(0, "a"), 1, "l")
			s.acquire(slot(2, "c"), 0)
		}, Fail},
		"readers": {func(s *script) {
			s.acquire(read(0, "a"), 1, "l")
			s.acquire(read(1, "b"), 2, "l")
		}, Pass},
		"a reader told busy among readers": {func(s *script) {
			s.acquire(read(0, "a"), 1, "l")
			s.acquire(read(1, "b"), 0)
		}, Fail},
		"a reader told busy while a writer may wait": {func(s *script) {
			s.acquire(history.Op{Process: 2, Owner: "w", Locks: []string{"l"}, Try: true}, 1, "l")
			s.put(2, "w", 1)
			s.acquire(read(0, "a"), 2, "l")
			s.acquire(read(1, "b"), 0)
		}, Pass},
		"any of two": {func(s *script) {
			s.acquire(oneOf(0, "a"), 1, "l0")
			s.acquire(oneOf(1, "b"), 2, "l1")
			s.acquire(oneOf(2, "c"), 0)
		}, Pass},
		"any of two, granted the second while the first is free": {func(s *script) {
			s.acquire(oneOf(0, "a"), 1, "l1")
		}, Fail},
		"any of two, busy with one free": {func(s *script) {
			s.acquire(oneOf(0, "a"), 1, "l0")
			s.acquire(oneOf(2, "c"), 0)
		}, Fail},
		"any of two, granted both": {func(s *script) {
			s.acquire(oneOf(0, "a"), 1, "l0", "l1")
		}, Fail},
		"all of two, granted one": {func(s *script) {
			s.acquire(allOf(0, "a"), 1, "l0")
		}, Fail},
		"all of two, busy though both are free": {func(s *script) {
			s.acquire(allOf(0, "a"), 0)
		}, Fail},
		"all of two, busy with one held": {func(s *script) {
			s.get(1, "b", 1)
			s.ops[len(s.ops)-1].Locks, s.ops[len(s.ops)-2].Locks = two[1:], two[1:]
			s.acquire(allOf(0, "a"), 0)
		}, Pass},
		"all of two, busy with one that may be reserved": {func(s *script) {
			s.add(history.Op{Process: 1, Type: history.Invoke, F: history.Acquire, Owner: "b", Locks: []string{"l1", "l2"}, All: true})
			s.acquire(allOf(0, "a"), 0)
		}, Pass},
		"all of two, busy while a client waits for an unrelated lock": {func(s *script) {
			s.add(history.Op{Process: 1, Type: history.Invoke, F: history.Acquire, Owner: "b", Locks: []string{"l2"}})
			s.acquire(allOf(0, "a"), 0)
		}, Fail},
	} {
		s := newScript()
		c.setup(s)
		if v := verdictOf(t, s, Linearizable); v != c.want {
			t.Errorf("%s: got %s, want %s", name, v, c.want)
		}
	}
}

// If no possible sequence of the operations explains an answer, the result has the index of
// that operation, so that a picture can show it.
func TestFailureNamesTheBadOperation(t *testing.T) {
	s := newScript()
	for f := range uint64(3) {
		s.get(0, "a", f+1)
		s.put(0, "a", f+1)
	}
	s.op(1, history.Invoke, history.Read, "l", "", 0)
	s.op(1, history.OK, history.Read, "l", "z", 0)
	for _, r := range s.results() {
		if want := len(s.ops) - 2; r.Check == Linearizable && r.First != want {
			t.Errorf("first bad operation: got %d, want %d: %v", r.First, want, r.Problems)
		}
	}
}

// Other clients may see the effects of a grant before its own client hears of it.
func TestPrefixesOfALegalHistoryAreLegal(t *testing.T) {
	for name, c := range map[string]struct {
		call history.Op
		got  [2]string // the locks that a and b get
	}{
		"any of two": {history.Op{Locks: []string{"l0", "l1"}}, [2]string{"l0", "l1"}},
		"slots":      {history.Op{Locks: []string{"l"}, Mode: "slots", Slots: 2}, [2]string{"l", "l"}},
	} {
		s := newScript()
		first := c.call
		first.Type, first.F, first.Owner = history.Invoke, history.Acquire, "a"
		s.add(first)
		s.event("granted", c.got[0], "a", 1, "")
		second := c.call
		second.Process, second.Owner = 1, "b"
		s.acquire(second, 2, c.got[1])
		s.op(2, history.Invoke, history.Read, c.got[0], "", 0)
		s.op(2, history.OK, history.Read, c.got[0], "a", 0)
		third := c.call
		third.Process, third.Owner, third.Try = 3, "c", true
		s.acquire(third, 0)
		first.Type, first.Locks, first.Fence = history.OK, c.got[:1], 1
		s.add(first)

		d := newRunData(Input{Ops: s.ops, Events: s.events, End: s.end})
		for _, p := range parts(operationsOf(d.pairs, d.audit, false)) {
			for at := time.Duration(0); at <= s.now; at += time.Millisecond {
				if !porcupine.CheckOperations(p.model, knownAt(p.ops, at)) {
					t.Errorf("%s: the prefix until %v is illegal, want every prefix legal", name, at)
				}
			}
		}
	}
}

// Undecided locks must not push a failed lock out of the list of problems.
func TestFailureIsListedBeforeUndecidedLocks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		slow := model.Lock
		slow.Step = func(st, in, out any) (bool, any) {
			time.Sleep(2 * checkTime)
			return model.Lock.Step(st, in, out)
		}
		op := porcupine.Operation{Input: model.Input{Kind: model.Read, Index: 7}, Output: model.Output{Owner: "z"}, Return: 1}
		var all []part
		for range maxProblems {
			all = append(all, part{"slow", slow, []porcupine.Operation{op}})
		}
		r := judge(append(all, part{"bad", model.Lock, []porcupine.Operation{op}}), 0)
		if r.Verdict != Fail || r.First != 7 || !strings.HasPrefix(r.Problems[0], "bad: ") || len(r.Problems) != maxProblems+1 {
			t.Errorf("got %+v, want the failure first, with operation 7, and then %d undecided locks", r, maxProblems)
		}
		time.Sleep(2 * checkTime) // until the last slow step has ended
	})
}

// If no stream reports the end of a hold, this is excused only if every stream has a gap
// between the grant of this hold and the next grant of the lock.
func TestMissedReleaseNeedsAGapInAllStreams(t *testing.T) {
	begin := func(s *script, nodes ...string) {
		for _, n := range nodes {
			s.events = append(s.events, history.Event{Time: s.now, Node: n, Gap: true})
		}
	}
	for name, c := range map[string]struct {
		before, between, after []string // streams with a gap there, relative to the two grants
		want                   Verdict
	}{
		"gaps in all streams between the grants":                              {nil, []string{"n1", "n2"}, nil, Pass},
		"gap in one stream between the grants":                                {nil, []string{"n1"}, nil, Fail},
		"gaps in all streams before both grants":                              {[]string{"n1", "n2"}, nil, nil, Fail},
		"gaps in all streams after both grants":                               {nil, nil, []string{"n1", "n2"}, Fail},
		"gap in one stream between the grants, in the other before and after": {[]string{"n1"}, []string{"n2"}, []string{"n1"}, Fail},
	} {
		s := newScript()
		s.end.Loses = true
		begin(s, "n1", "n2")
		s.get(0, "z", 1)
		s.put(0, "z", 1)
		begin(s, c.before...)
		s.get(1, "a", 2)
		begin(s, c.between...)
		s.get(2, "b", 3)
		s.put(2, "b", 3)
		begin(s, c.after...)
		s.get(3, "c", 4)
		s.put(3, "c", 4)
		if v := verdictOf(t, s, Linearizable); v != c.want {
			t.Errorf("%s: got %s, want %s", name, v, c.want)
		}
	}
}

func TestMissedReleaseOfSeveralLocksNeedsAGapBeforeTheFirstNextGrant(t *testing.T) {
	for gapFirst, want := range map[bool]Verdict{true: Pass, false: Fail} {
		s := newScript()
		s.end.Loses = true
		s.get(0, "a", 1)
		for i := range 2 {
			both := []string{"l", "m"}
			s.ops[i].Locks, s.ops[i].All, s.events[i].Locks = both, true, both
		}
		gaps := []history.Event{{Node: "n1", Gap: true}, {Node: "n2", Gap: true}}
		if gapFirst {
			s.events = append(s.events, gaps...)
		}
		s.get(1, "b", 2)
		s.put(1, "b", 2)
		s.events = append(s.events, gaps...)
		if v := verdictOf(t, s, Linearizable); v != want {
			t.Errorf("gap before the next grant %v: got %s, want %s", gapFirst, v, want)
		}
	}
}

// A server that was sent a snapshot does not report the events that the snapshot includes.
func TestFencesInASnapshotMayBeUnseen(t *testing.T) {
	s := newScript()
	s.end.Loses = true
	s.get(0, "a", 1)
	s.get(1, "b", 2)
	s.get(2, "c", 3)
	s.put(2, "c", 3)
	if v := verdictOf(t, s, Linearizable); v != Fail {
		t.Errorf("no gap: got %s, want fail", v)
	}
	kept := s.events[:0]
	for _, e := range s.events {
		if e.Fence != 2 {
			kept = append(kept, e)
		}
	}
	s.events = kept
	if v := verdictOf(t, s, Linearizable); v != Pass {
		t.Errorf("both streams skip a fence: got %s, want pass", v)
	}
}

func TestHoldsMustEndInTime(t *testing.T) {
	fault := func(s *script, d time.Duration) {
		s.add(history.Op{Process: history.Nemesis, Type: history.Invoke, F: "kill"})
		s.now += d
		s.add(history.Op{Process: history.Nemesis, Type: history.OK, F: "kill"})
	}
	limited := func(s *script) {
		s.get(0, "a", 1)
		s.ops[0].Limit = time.Second
	}
	for name, c := range map[string]struct {
		setup func(s *script)
		want  Verdict
	}{
		"in time":                     {func(s *script) { limited(s); s.now += 2 * time.Second; s.event("released", "l", "a", 1, "limit") }, Pass},
		"late":                        {func(s *script) { limited(s); s.now += 7 * time.Second; s.event("released", "l", "a", 1, "limit") }, Fail},
		"late, released by its owner": {func(s *script) { limited(s); s.now += 7 * time.Second; s.put(0, "a", 1) }, Fail},
		"broken in time":              {func(s *script) { limited(s); s.now += 2 * time.Second; s.event("released", "l", "a", 1, "broken") }, Pass},
		"broken when it was overdue":  {func(s *script) { limited(s); s.now += 7 * time.Second; s.event("released", "l", "a", 1, "broken") }, Fail},
		"broken because a reused pid hid the death": {func(s *script) {
			s.get(0, "a", 1)
			s.op(0, history.Info, history.Death, "l", "a", 0)
			s.now += time.Minute
			s.op(history.Nemesis, history.Info, history.Reuse, "l", "a", 0)
			s.event("released", "l", "a", 1, "broken")
		}, Pass},
		"late, under a fault": {func(s *script) {
			limited(s)
			fault(s, 3*time.Second)
			s.now += 5 * time.Second
			s.event("released", "l", "a", 1, "limit")
		}, Pass},
		"late, after a fault": {func(s *script) {
			limited(s)
			fault(s, 3*time.Second)
			s.now += settleTime + 10*time.Second
			s.event("released", "l", "a", 1, "limit")
		}, Fail},
		"very late, under many faults": {func(s *script) {
			limited(s)
			for range 20 {
				fault(s, 3*time.Second)
			}
			s.event("released", "l", "a", 1, "limit")
		}, Fail},
		"very late, under a long fault": {func(s *script) {
			limited(s)
			fault(s, 90*time.Second)
			s.event("released", "l", "a", 1, "limit")
		}, Pass},
		"without a leader": {func(s *script) {
			limited(s)
			s.add(history.Op{Process: history.Nemesis, Type: history.Info, F: "leader"})
			s.now += 20 * time.Second
			s.event("released", "l", "a", 1, "limit")
		}, Pass},
		"not ended": {func(s *script) {
			limited(s)
			s.now += 20 * time.Second
			s.event("queued", "l", "b", 0, "")
		}, Fail},
		"not ended, but all streams have a gap": {func(s *script) {
			limited(s)
			s.events = append(s.events, history.Event{Node: "n1", Gap: true}, history.Event{Node: "n2", Gap: true})
			s.now += 20 * time.Second
			s.event("queued", "l", "b", 0, "")
		}, Pass},
		"late by our clock, but not by a slow server clock": {func(s *script) {
			limited(s)
			s.end.Hasten = 4
			s.now += 8 * time.Second
			s.event("released", "l", "a", 1, "limit")
		}, Pass},
		"soon after the death of its process": {func(s *script) {
			s.get(0, "a", 1)
			s.op(0, history.Info, history.Death, "l", "a", 0)
			s.now += 2 * time.Second
			s.event("released", "l", "a", 1, "process")
		}, Pass},
		"long after the death of its process": {func(s *script) {
			s.get(0, "a", 1)
			s.op(0, history.Info, history.Death, "l", "a", 0)
			s.now += 7 * time.Second
			s.event("released", "l", "a", 1, "process")
		}, Fail},
		"long after the death of its process on a host without a node": {func(s *script) {
			s.get(0, "a", 1)
			s.ops[0].Proto = 1
			s.op(0, history.Info, history.Death, "l", "a", 0)
			s.now += 7 * time.Second
			s.event("released", "l", "a", 1, "process")
		}, Pass},
		"granted after the death of its process": {func(s *script) {
			s.op(0, history.Invoke, history.Acquire, "l", "a", 0)
			s.op(0, history.Info, history.Acquire, "l", "a", 0)
			s.op(0, history.Info, history.Death, "l", "a", 0)
			s.event("granted", "l", "a", 1, "")
			s.now += 7 * time.Second
			s.event("released", "l", "a", 1, "process")
		}, Fail},
		"long after the lease of a stopped owner": {func(s *script) {
			s.get(0, "a", 1)
			s.ops[0].Lease = 2 * time.Second
			s.op(0, history.Info, history.Stopped, "l", "a", 0)
			s.now += 9 * time.Second
			s.event("released", "l", "a", 1, "lease")
		}, Fail},
		"owner stopped and continued": {func(s *script) {
			s.get(0, "a", 1)
			s.ops[0].Lease = 2 * time.Second
			s.op(0, history.Info, history.Stopped, "l", "a", 0)
			s.now += 4 * time.Second
			s.op(0, history.Info, history.Continued, "l", "a", 0)
			s.now += 9 * time.Second
			s.put(0, "a", 1)
		}, Pass},
	} {
		s := newScript()
		s.end.Loses = true
		c.setup(s)
		if v := verdictOf(t, s, "nothing outlasts its end"); v != c.want {
			t.Errorf("%s: got %s, want %s", name, v, c.want)
		}
	}
}

func TestResourceLeaksAreFound(t *testing.T) {
	for name, c := range map[string]struct {
		g    Growth
		want Verdict
	}{
		"as before":           {Growth{"n1", [2]int{50, 60}, [2]int{20, 25}}, Pass},
		"many goroutines":     {Growth{"n1", [2]int{50, 150}, [2]int{20, 20}}, Fail},
		"many files":          {Growth{"n1", [2]int{50, 50}, [2]int{20, 80}}, Fail},
		"not reported":        {Growth{"n1", [2]int{50, 0}, [2]int{20, 0}}, Undecided},
		"fewer than at first": {Growth{"n1", [2]int{150, 50}, [2]int{80, 20}}, Pass},
	} {
		s := newScript()
		s.end.Growth = []Growth{c.g}
		if v := verdictOf(t, s, "nothing piles up"); v != c.want {
			t.Errorf("%s: got %s, want %s", name, v, c.want)
		}
	}
}

// The first break has an unknown outcome, and a second break of the same hold reports success.
// Only one of them ended the hold.
func TestOnlyOneBreakEndsAHold(t *testing.T) {
	s := newScript()
	s.get(0, "a", 1)
	brk := history.Op{Process: 9, Type: history.Invoke, F: history.Break, Locks: []string{"l"}, Owner: "a", Fence: 1, Value: "janitor"}
	for _, end := range []history.Type{history.Info, history.OK} {
		brk.Type = history.Invoke
		s.add(brk)
		brk.Type = end
		s.add(brk)
	}
	s.event("released", "l", "a", 1, "broken")
	s.get(1, "b", 2)
	if v := verdictOf(t, s, Linearizable); v != Pass {
		t.Errorf("got %s, want pass", v)
	}
}
