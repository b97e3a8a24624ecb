package check

import (
	"cmp"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/lockerd/lockerd/jepsen/internal/history"
)

// ask describes a request with a window of ten seconds. Times are in seconds.
type ask struct {
	call, answer float64
	outcome      history.Type // OK: it ran; Fail: it was skipped
	end          float64      // when its job ended; 0 means at the answer
	status       uint8
	unreported   bool // the outcome of its release is unknown
	firing       int
	lock         string // "" means l
}

func ran(call, answer float64) ask  { return ask{call: call, answer: answer, outcome: history.OK} }
func skip(call, answer float64) ask { return ask{call: call, answer: answer, outcome: history.Fail} }

func lost(call, answer float64) ask { return ask{call: call, answer: answer, outcome: history.Info} }

func (a ask) until(end float64) ask { a.end = end; return a }
func (a ask) failing() ask          { a.status = 1; return a }
func (a ask) unsure() ask           { a.unreported = true; return a }
func (a ask) in(firing int) ask     { a.firing = firing; return a }
func (a ask) on(lock string) ask    { a.lock = lock; return a }

// addAt adds an operation at a time in seconds, and keeps the history in the order of time.
func (s *script) addAt(seconds float64, op history.Op) {
	op.Time = time.Duration(seconds * float64(time.Second))
	s.ops = append(s.ops, op)
	slices.SortStableFunc(s.ops, func(a, b history.Op) int { return cmp.Compare(a.Time, b.Time) })
	for i := range s.ops {
		s.ops[i].Index = i
	}
}

// addAsks adds requests with a window. The runs get their fences in the order of the list.
func addAsks(s *script, retry bool, asks ...ask) {
	s.end.Workload = "once"
	for i, a := range asks {
		op := history.Op{
			Process: i, Type: history.Invoke, F: history.Acquire, Locks: []string{cmp.Or(a.lock, "l")}, Owner: fmt.Sprint("u", i),
			Window: 10 * time.Second, Retry: retry, Firing: max(a.firing, 1),
		}
		s.addAt(a.call, op)
		switch op.Type = a.outcome; a.outcome {
		case history.Fail:
			op.Error = history.Skipped
		case history.OK:
			op.Fence = uint64(i + 1)
		}
		s.addAt(a.answer, op)
		if a.outcome != history.OK {
			continue
		}
		op = history.Op{Process: i, Type: history.Invoke, F: history.Release, Locks: op.Locks, Owner: op.Owner, Fence: op.Fence, Status: a.status}
		s.addAt(max(a.end, a.answer), op)
		if op.Type = history.OK; a.unreported {
			op.Type = history.Info
		}
		s.addAt(max(a.end, a.answer), op)
	}
}

type onceCase struct {
	name  string
	want  Verdict
	retry bool
	fault string // lasts from second 5 to second 25
	asks  []ask
}

func judgeOnceCases(t *testing.T, check string, cases []onceCase) {
	t.Helper()
	for _, c := range cases {
		s := newScript()
		addAsks(s, c.retry, c.asks...)
		if c.fault != "" {
			s.end.Nemesis = true
			s.addAt(5, history.Op{Process: history.Nemesis, Type: history.Invoke, F: c.fault})
			s.addAt(25, history.Op{Process: history.Nemesis, Type: history.OK, F: c.fault})
		}
		if got := verdictOf(t, s, check); got != c.want {
			t.Errorf("%s: got %s, want %s", c.name, got, c.want)
		}
	}
}

func TestNoJobRunsTwice(t *testing.T) {
	judgeOnceCases(t, "no job runs twice", []onceCase{
		{name: "within the window", want: Fail, asks: []ask{ran(1, 1.1), ran(9.5, 9.6)}},
		{name: "in the last tenth of the window", want: Pass, asks: []ask{ran(1, 1.1), ran(10.5, 10.6)}},
		{name: "half a window after a late run", want: Pass, asks: []ask{ran(1, 1.1).until(40), ran(20, 40.1), ran(46, 46.1)}},
		{name: "after the window", want: Pass, asks: []ask{ran(1, 1.1), ran(11.2, 11.3)}},
		{name: "another lock", want: Pass, asks: []ask{ran(1, 1.1), ran(2, 2.1).on("m")}},
		{name: "the first run may have begun early enough", want: Pass, asks: []ask{ran(1, 3), ran(12, 12.1)}},
		{name: "an unknown request may not have run", want: Pass, asks: []ask{lost(1, 2), ran(3, 3.1)}},
		{name: "a waiter runs after a long job", want: Fail, asks: []ask{ran(1, 1.1).until(30), ran(2, 30.1)}},
		{name: "the next firing waits for a long job", want: Pass, asks: []ask{ran(1, 1.1).until(30), ran(20, 30.1)}},
		{name: "a run began after the request", want: Fail, asks: []ask{ran(3, 3.1).until(30), ran(1, 30.1)}},
		{name: "a waiter's run begins at the release before it", want: Fail, asks: []ask{ran(1, 1.1).until(40), ran(20, 40.1), ran(44, 44.1)}},
		{name: "a request may be in transit for a second", want: Pass, asks: []ask{ran(1, 1.1), ran(9.5, 10.5)}},
		{name: "the wait for a leader does not count", want: Fail, fault: "kill", asks: []ask{ran(1, 1.1), ran(6, 26)}},
		{name: "the wait for a disk does not count", want: Fail, fault: "stall", asks: []ask{ran(1, 1.1), ran(6, 26)}},
		{name: "a stopped server reads the request late", want: Pass, fault: "pause", asks: []ask{ran(1, 1.1), ran(6, 26)}},
		{name: "a fault excuses no prompt answer", want: Fail, fault: "pause", asks: []ask{ran(1, 1.1), ran(6, 7)}},
		{name: "a failed run counts", want: Fail, asks: []ask{ran(1, 1.1).failing(), ran(2, 2.1)}},
		{name: "retry after a failure", want: Pass, retry: true, asks: []ask{ran(1, 1.1).failing(), ran(2, 2.1)}},
		{name: "retry after a success", want: Fail, retry: true, asks: []ask{ran(1, 1.1), ran(2, 2.1)}},
		{name: "retry after an unreported success", want: Pass, retry: true, asks: []ask{ran(1, 1.1).unsure(), ran(2, 2.1)}},
		{name: "no run", want: Undecided, asks: []ask{lost(1, 2)}},
	})
}

func TestNoSkipWithoutARun(t *testing.T) {
	judgeOnceCases(t, "no skip without a run", []onceCase{
		{name: "no run", want: Fail, asks: []ask{skip(1, 1.1)}},
		{name: "within the window", want: Pass, asks: []ask{ran(1, 1.1), skip(10.5, 10.6)}},
		{name: "after the window", want: Fail, asks: []ask{ran(1, 1.1), skip(11.5, 11.6)}},
		{name: "after the window, while the job runs", want: Fail, asks: []ask{ran(1, 1.1).until(30), skip(20, 20.1)}},
		{name: "another lock", want: Fail, asks: []ask{ran(1, 1.1).on("m"), skip(2, 2.1)}},
		{name: "the run may have begun late enough", want: Pass, asks: []ask{ran(1, 3), skip(12, 12.1)}},
		{name: "a run began during the wait", want: Pass, asks: []ask{skip(1, 30), ran(29, 30.1)}},
		{name: "a run began after the answer", want: Fail, asks: []ask{skip(1, 2), ran(3, 3.1)}},
		{name: "the other waiter cannot have run yet", want: Fail, asks: []ask{ran(1, 1.1).until(30), ran(20, 30.1), skip(21, 22)}},
		{name: "an unknown request may run at any later time", want: Pass, asks: []ask{lost(1, 2), skip(50, 50.1)}},
		{name: "an unknown request came after the answer", want: Fail, asks: []ask{skip(1, 2), lost(3, 4)}},
		{name: "a grant was taken back", want: Pass, fault: "kill", asks: []ask{skip(5, 9), skip(6, 6.1), ran(8, 8.1)}},
		{name: "only a fault takes a grant back", want: Fail, asks: []ask{skip(5, 9), skip(6, 6.1), ran(8, 8.1)}},
		{name: "all requests are skipped", want: Fail, fault: "kill", asks: []ask{skip(5, 9), skip(6, 6.1), ran(20, 20.1)}},
		{name: "a failed run counts", want: Pass, asks: []ask{ran(1, 1.1).failing(), skip(2, 2.1)}},
		{name: "no retry after a failure", want: Fail, retry: true, asks: []ask{ran(1, 1.1).failing(), skip(2, 2.1)}},
		{name: "no retry after an unknown request", want: Fail, retry: true, asks: []ask{lost(1, 2), skip(3, 3.1)}},
		{name: "no retry after an unreported success", want: Pass, retry: true, asks: []ask{ran(1, 1.1).unsure(), skip(2, 2.1)}},
	})
}

func TestEachFiringHasOneRun(t *testing.T) {
	judgeOnceCases(t, "each firing has one run", []onceCase{
		{name: "one each", want: Pass, asks: []ask{ran(1, 1.1), skip(2, 2.1), ran(21, 21.1).in(2), skip(22, 22.1).in(2)}},
		{name: "two", want: Fail, asks: []ask{ran(1, 1.1), ran(2, 2.1)}},
		{name: "none", want: Fail, asks: []ask{ran(1, 1.1), skip(21, 21.1).in(2)}},
		{name: "only an unknown outcome", want: Fail, asks: []ask{lost(1, 2), skip(3, 3.1)}},
		{name: "the last firing ran late", want: Pass, asks: []ask{ran(15, 15.1), skip(21, 21.1).in(2)}},
		{name: "a client asked a window late", want: Undecided, asks: []ask{ran(1, 1.1), ran(12, 12.1)}},
		{name: "retry until a success", want: Pass, retry: true, asks: []ask{ran(1, 1.1).failing(), ran(2, 2.1), skip(3, 3.1)}},
		{name: "all tries fail", want: Undecided, retry: true, asks: []ask{ran(1, 1.1).failing(), ran(2, 2.1).failing()}},
		{name: "a try is left out", want: Fail, retry: true, asks: []ask{ran(1, 1.1).failing(), skip(2, 2.1)}},
	})
}

func TestSkipIsNotARefusal(t *testing.T) {
	judgeOnceCases(t, "nobody is refused", []onceCase{{name: "skipped", want: Pass, asks: []ask{ran(1, 1.1), skip(2, 2.1)}}})
}
