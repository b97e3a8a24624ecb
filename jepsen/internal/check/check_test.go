package check

import (
	"testing"
	"time"

	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/jepsen/internal/history"
)

// script builds a history. Each step takes one millisecond.
type script struct {
	ops    []history.Op
	events []history.Event
	end    End
	now    time.Duration
}

func newScript() *script {
	return &script{end: End{
		Workload: "mutex", Agree: true, Recover: time.Millisecond,
		Digests: []Digest{{"n1", 9, "aa"}, {"n2", 9, "aa"}},
	}}
}

func (s *script) add(op history.Op) {
	s.now += time.Millisecond
	op.Time, op.Index = s.now, len(s.ops)
	s.ops = append(s.ops, op)
}

func (s *script) op(process int, t history.Type, f, lock, owner string, fence uint64) {
	s.add(history.Op{Process: process, Type: t, F: f, Locks: []string{lock}, Owner: owner, Fence: fence})
}

// event adds an event to the streams of both nodes.
func (s *script) event(kind, lock, owner string, fence uint64, cause string) {
	s.now += time.Millisecond
	for _, n := range []string{"n1", "n2"} {
		s.events = append(s.events, history.Event{Time: s.now, Node: n, Kind: kind, Locks: []string{lock}, Owner: owner, Fence: fence, Mode: "exclusive", Cause: cause})
	}
	s.end.Fence = max(s.end.Fence, fence)
}

// get adds an acquire of lock "l" and its grant.
func (s *script) get(process int, owner string, fence uint64) {
	s.op(process, history.Invoke, history.Acquire, "l", owner, 0)
	s.event("granted", "l", owner, fence, "")
	s.op(process, history.OK, history.Acquire, "l", owner, fence)
}

// put adds a release of lock "l" and its event.
func (s *script) put(process int, owner string, fence uint64) {
	s.op(process, history.Invoke, history.Release, "l", owner, fence)
	s.event("released", "l", owner, fence, "owner")
	s.op(process, history.OK, history.Release, "l", owner, fence)
}

func (s *script) results() []Result {
	return All(Input{Ops: s.ops, Events: s.events, End: s.end})
}

func TestGoodHistoryPasses(t *testing.T) {
	s := newScript()
	for f := uint64(1); f < 20; f++ {
		s.get(int(f%3), "u", f)
		s.put(int(f%3), "u", f)
	}
	for _, r := range s.results() {
		if r.Verdict != Pass {
			t.Errorf("%s: %s %v", r.Check, r.Verdict, r.Problems)
		}
	}
}

// A client may not know the outcome of its acquire. The checks then take the outcome from the
// servers' events, if these are complete.
func TestEventsShowTheOutcomeOfAnUnknownAcquire(t *testing.T) {
	s := newScript()
	s.op(0, history.Invoke, history.Acquire, "l", "a", 0)
	s.event("granted", "l", "a", 1, "")
	s.op(0, history.Info, history.Acquire, "l", "a", 0)
	s.op(1, history.Invoke, history.Acquire, "l", "b", 0)
	s.op(1, history.OK, history.Acquire, "l", "b", 2) // user "a" holds the lock, but only the events show that
	s.event("granted", "l", "b", 2, "")
	if v := verdictOf(t, s, "linearizable (porcupine)"); v != Fail {
		t.Errorf("a grant during a hold that only the events show: got %s, want fail", v)
	}
	s.events = nil // now nothing shows whether user "a" got the lock
	if v := verdictOf(t, s, "linearizable (porcupine)"); v != Pass {
		t.Errorf("an unknown acquire that may have had no effect: got %s, want pass", v)
	}
}

func verdictOf(t *testing.T, s *script, check string) Verdict {
	t.Helper()
	for _, r := range s.results() {
		if r.Check == check {
			return r.Verdict
		}
	}
	t.Fatalf("there is no check %q", check)
	return ""
}

// If every node's event stream has a gap, a lease may have ended in the gap, so the next grant is legal. The
// next grant is a violation if some stream has no gap, because that stream would show the end of
// the hold. It is also a violation if holds can end only by a release.
func TestHoldMayEndInAGapOfAllStreams(t *testing.T) {
	tests := []struct {
		name  string
		loses bool
		gaps  []string
		want  Verdict
	}{
		{"gap in all streams", true, []string{"n1", "n2"}, Pass},
		{"no gap in the stream of n1", true, []string{"n2"}, Fail},
		{"holds only end by a release", false, []string{"n1", "n2"}, Fail},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			s := newScript()
			s.end.Loses = tt.loses
			begin := func(nodes ...string) {
				for _, n := range nodes {
					s.events = append(s.events, history.Event{Time: s.now, Node: n, Gap: true})
				}
			}
			begin("n1", "n2")
			s.get(1, "a", 1)
			begin(tt.gaps...)
			s.get(2, "b", 2)
			s.put(2, "b", 2)
			for _, r := range s.results() {
				if r.Check == Linearizable && r.Verdict != tt.want {
					t.Errorf("got %+v, want %s", r, tt.want)
				}
			}
		})
	}
}

// Even in a workload whose holds may end without a release, an end needs a cause that the history
// shows.
func TestUnexplainedReleaseFails(t *testing.T) {
	for c := schema.CauseNone; c <= schema.CauseDrained+1; c++ { // the last one stands for a future cause
		cause := c.String()
		s := newScript()
		s.end.Loses = true
		s.get(0, "a", 1)
		s.event("released", "l", "a", 1, cause)
		if v := verdictOf(t, s, "no hold is lost"); v != Fail {
			t.Errorf("a hold ended with cause %q, which no operation explains: got %s, want fail", cause, v)
		}
	}
}

func TestUndecidedIsNotAPass(t *testing.T) {
	if v := Overall([]Result{{Verdict: Pass}, {Verdict: Undecided}}); v != Undecided {
		t.Errorf("pass and undecided: got %s, want undecided", v)
	}
	if v := Overall([]Result{{Verdict: Undecided}, {Verdict: Fail}}); v != Fail {
		t.Errorf("undecided and fail: got %s, want fail", v)
	}
	s := newScript()
	s.end.Agree = false
	if v := verdictOf(t, s, "replicas agree"); v != Undecided {
		t.Errorf("digests of different log indexes: got %s, want undecided", v)
	}
}

// A run without operations or without the requested faults proves nothing.
func TestEmptyHistoryDoesNotPass(t *testing.T) {
	s := newScript()
	if v := Overall(s.results()); v == Pass {
		t.Errorf("an empty history: got %s, want undecided or fail", v)
	}
	s.get(0, "a", 1)
	if v := Overall(s.results()); v != Pass {
		t.Errorf("one grant: got %s, want pass", v)
	}
	s.end.Nemesis = true
	if v := Overall(s.results()); v != Undecided {
		t.Errorf("faults were requested, but none injected: got %s, want undecided", v)
	}
}

// A second grant is a violation, unless a time limit, a break or the holder's death may have
// ended the first hold.
func TestSecondGrantFailsUnlessFirstHoldMayHaveEnded(t *testing.T) {
	for name, c := range map[string]struct {
		ends func(s *script)
		want Verdict
	}{
		"not ended":                       {func(*script) {}, Fail},
		"after its limit":                 {func(s *script) { s.ops[0].Limit = 3 * time.Millisecond }, Pass},
		"before its limit":                {func(s *script) { s.ops[0].Limit = time.Second }, Fail},
		"after its limit on a fast clock": {func(s *script) { s.ops[0].Limit, s.end.Hasten = 8*time.Millisecond, 4 }, Pass},
		"broken":                          {func(s *script) { s.op(5, history.Invoke, history.Break, "l", "", 0) }, Pass},
		"another lock broken":             {func(s *script) { s.op(5, history.Invoke, history.Break, "other", "", 0) }, Fail},
		"process died":                    {func(s *script) { s.op(0, history.Info, history.Death, "l", "a", 0) }, Pass},
	} {
		s := newScript()
		s.end.Loses = true
		s.get(0, "a", 1)
		s.now += 10 * time.Millisecond
		c.ends(s)
		s.get(1, "b", 2)
		if v := verdictOf(t, s, "holds exclude each other"); v != c.want {
			t.Errorf("%s: got %s, want %s", name, v, c.want)
		}
	}
}

// A waiter may be overtaken between the events "away" and "back" of its node, and at no other time.
func TestOnlyDisconnectedWaitersArePassed(t *testing.T) {
	events := func(list ...history.Event) func(*script) {
		return func(s *script) {
			for i := range list {
				list[i].Node, list[i].Mode, list[i].Locks = "n1", "exclusive", []string{"l"}
			}
			s.events = append(s.events, list...)
		}
	}
	queued := func(ticket uint64) history.Event { return history.Event{Kind: "queued", Ticket: ticket} }
	granted := func(ticket, fence uint64) history.Event {
		return history.Event{Kind: "granted", Ticket: ticket, Fence: fence}
	}
	disconnected, reconnected := history.Event{Kind: "away", Ticket: 1}, history.Event{Kind: "back", Ticket: 1}
	for name, c := range map[string]struct {
		setup func(*script)
		want  Verdict
	}{
		"passed while disconnected":                             {events(queued(1), queued(2), disconnected, granted(2, 1), reconnected, granted(1, 2)), Pass},
		"passed by a new request while disconnected":            {events(queued(1), queued(2), disconnected, granted(2, 1), granted(0, 2), reconnected, granted(1, 3)), Pass},
		"passed after it reconnected":                           {events(queued(1), queued(2), disconnected, reconnected, granted(2, 1)), Fail},
		"passed before it was disconnected":                     {events(queued(1), queued(2), granted(2, 1), disconnected), Fail},
		"passed once lawfully, then again after it reconnected": {events(queued(1), queued(2), queued(3), disconnected, granted(2, 1), reconnected, granted(3, 2)), Fail},
		"passed while another waiter is disconnected":           {events(queued(1), queued(2), queued(3), disconnected, granted(3, 1)), Fail},
	} {
		s := newScript()
		c.setup(s)
		if v := verdictOf(t, s, "first come, first served"); v != c.want {
			t.Errorf("%s: got %s, want %s", name, v, c.want)
		}
	}
}

// Grants that overtake a waiter while its node is disconnected do not count as starvation.
func TestWaiterMayBePassedWhileDisconnected(t *testing.T) {
	for name, c := range map[string]struct {
		// The events "away" and "back" come before the grants with these numbers. A negative
		// number means no such event. If away is -2, the client is also told late that its
		// request is queued: after all the grants.
		away, back int
		want       Verdict
	}{
		"never disconnected":                       {-1, -1, Fail},
		"queued only after the grants":             {-2, -1, Pass},
		"disconnected during all grants":           {0, 30, Pass},
		"disconnected during few grants":           {0, 5, Fail},
		"disconnected during most grants":          {0, 25, Pass},
		"the event of the reconnection is missing": {0, -1, Fail},
	} {
		s := newScript()
		s.op(9, history.Invoke, history.Acquire, "l", "z", 0)
		for i := range 31 {
			if i == c.away {
				s.event("away", "l", "z", 0, "")
			}
			if i == c.back {
				s.event("back", "l", "z", 0, "")
			}
			if i < 30 {
				s.get(1, "a", uint64(i+1))
				s.put(1, "a", uint64(i+1))
			}
		}
		if c.away == -2 {
			s.op(9, history.Info, history.Queued, "l", "z", 0)
		}
		s.now += time.Minute
		s.op(9, history.Info, history.Acquire, "l", "z", 0)
		if v := verdictOf(t, s, "nobody waits in vain"); v != c.want {
			t.Errorf("%s: got %s, want %s", name, v, c.want)
		}
	}
}

// A wait can be too long even if the request gets the lock, has not ended yet, or is for any of
// several locks.
func TestTooLongWaitFailsEvenIfGranted(t *testing.T) {
	for name, c := range map[string]struct {
		call  history.Op
		ends  func(s *script)
		later int // number of later requests that are granted
		want  Verdict
	}{
		"granted after many later requests": {history.Op{}, func(s *script) {
			s.event("granted", "l", "z", 99, "")
			s.op(9, history.OK, history.Acquire, "l", "z", 99)
		}, 30, Fail},
		"granted after few later requests": {history.Op{}, func(s *script) {
			s.event("granted", "l", "z", 99, "")
			s.op(9, history.OK, history.Acquire, "l", "z", 99)
		}, 10, Pass},
		"granted before the later requests": {history.Op{}, func(s *script) {
			s.op(9, history.OK, history.Acquire, "l", "z", 1)
		}, 30, Pass},
		"not ended":   {history.Op{}, func(s *script) { s.event("queued", "x", "y", 0, ""); s.op(8, history.Invoke, history.Read, "x", "", 0) }, 30, Fail},
		"any of two":  {history.Op{Locks: []string{"k", "l"}}, func(s *script) { s.op(9, history.Info, history.Acquire, "l", "z", 0) }, 30, Fail},
		"all of two":  {history.Op{Locks: []string{"k", "l"}, All: true}, func(s *script) { s.op(9, history.Info, history.Acquire, "l", "z", 0) }, 30, Pass},
		"nonblocking": {history.Op{Try: true}, func(s *script) { s.op(9, history.Info, history.Acquire, "l", "z", 0) }, 30, Pass},
	} {
		s := newScript()
		call := c.call
		call.Process, call.Type, call.F, call.Owner = 9, history.Invoke, history.Acquire, "z"
		if call.Locks == nil {
			call.Locks = []string{"l"}
		}
		s.add(call)
		for f := range c.later {
			s.get(1, "a", uint64(f+2))
			s.put(1, "a", uint64(f+2))
		}
		s.now += time.Minute
		c.ends(s)
		if v := verdictOf(t, s, "nobody waits in vain"); v != c.want {
			t.Errorf("%s: got %s, want %s", name, v, c.want)
		}
	}
}
