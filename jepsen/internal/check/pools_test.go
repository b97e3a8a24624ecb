package check

import (
	"strconv"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/jepsen/internal/history"
)

// addPoolSteps adds the steps of a history, which semicolons separate. Each step names its process,
// whose number is also the fence of its hold:
//
//	ask P COUNT TAKE; got P NUMBER...; put P; set P COUNT; stop P NUMBER; resume P NUMBER; ok P; info P; fail P
func addPoolSteps(s *script, steps string) {
	s.end.Workload = "pools"
	calls := map[int]history.Op{}
	for step := range strings.SplitSeq(steps, ";") {
		words := strings.Fields(step)
		var n []int
		for _, w := range words[1:] {
			v, _ := strconv.Atoi(w)
			n = append(n, v)
		}
		op := history.Op{Process: n[0], Type: history.Invoke, Locks: []string{"l"}, Owner: words[1]}
		switch words[0] {
		case "ask":
			op.F, op.Mode, op.Slots, op.Take = history.Acquire, "slots", n[1], n[2]
		case "set":
			op.F, op.Slots = history.Count, n[1]
		case "stop":
			op.F, op.Numbers = history.StopSlot, n[1:]
		case "resume":
			op.F, op.Numbers = history.ResumeSlot, n[1:]
		case "put":
			op.F, op.Fence = history.Release, uint64(n[0])
		case "got":
			op = calls[n[0]]
			op.Type, op.Fence, op.Numbers = history.OK, uint64(n[0]), n[1:]
		default:
			op = calls[n[0]]
			op.Type = history.Type(words[0])
		}
		calls[n[0]] = op
		s.add(op)
	}
}

func TestChecksOfPools(t *testing.T) {
	const twice, exceeds = "no slot is given twice", "no grant exceeds the count"
	const stopped = "no stopped slot is granted"
	for _, c := range []struct{ name, steps, fails string }{
		{"a full pool", "ask 1 3 2; got 1 0 1; ask 2 3 1; got 2 2", ""},
		{"a shared number", "ask 1 4 2; got 1 0 1; ask 2 4 2; got 2 1 2", twice},
		{"the earlier grant is answered later", "ask 1 4 1; ask 2 4 1; got 2 0; put 2; got 1 0", twice},
		{"a release is under way", "ask 1 1 1; got 1 0; ask 2 1 1; put 1; got 2 0", ""},
		{"too few numbers", "ask 1 4 2; got 1 0", twice},
		{"one number twice", "ask 1 4 2; got 1 0 0", twice},
		{"a number beyond the count", "ask 1 4 1; got 1 4", exceeds},
		{"a holder has the smallest count", "ask 1 2 2; got 1 0 1; ask 2 8 1; got 2 2", exceeds},
		{"a stored count overrides it", "ask 1 2 2; got 1 0 1; set 9 3; ok 9; ask 2 2 1; got 2 2", ""},
		{"the stored count is cleared", "set 9 3; ok 9; set 9 0; ok 9; ask 1 2 2; got 1 0 1; ask 2 2 1; got 2 2", exceeds},
		{"a lower count ends no hold", "ask 1 4 3; got 1 0 1 2; set 9 1; ok 9", ""},
		{"high numbers count against a lower count", "ask 1 4 2; got 1 2 3; set 9 2; ok 9; ask 2 4 1; got 2 0", exceeds},
		{"the count drops during the request", "ask 1 4 2; set 9 1; ok 9; got 1 0 1", ""},
		{"a lower fence shows that the grant came after that", "ask 2 4 2; set 9 2; ok 9; ask 1 4 1; got 1 0; got 2 1 2", exceeds},
		{"the count rises after the answer", "set 9 1; ok 9; ask 1 4 2; got 1 0 1; set 9 4; ok 9", exceeds},
		{"an unknown change may come late", "set 8 4; info 8; set 9 1; ok 9; ask 1 4 2; got 1 0 1", ""},
		{"a failed change never comes", "set 9 1; ok 9; set 8 4; fail 8; ask 1 4 2; got 1 0 1", exceeds},
		{"a grant beside a stopped slot", "stop 9 0; ok 9; ask 1 4 1; got 1 1", ""},
		{"a stop during the request", "ask 1 4 1; stop 9 0; ok 9; got 1 0", ""},
		{"a resume during the request", "stop 9 0; ok 9; ask 1 4 1; resume 9 0; got 1 0; ok 9", ""},
		{"an unknown resume may come late", "resume 8 0; info 8; stop 9 0; ok 9; ask 1 4 1; got 1 0", ""},
		{"another slot is resumed", "stop 9 0; ok 9; resume 9 1; ok 9; ask 1 4 1; got 1 0", stopped},
		{"a slot is stopped again", "resume 9 0; ok 9; stop 9 0; ok 9; ask 1 4 1; got 1 0", stopped},
		{"parallel changes", "set 8 4; set 9 1; ok 8; ok 9; ask 1 4 2; got 1 0 1", ""},
	} {
		s := newScript()
		addPoolSteps(s, c.steps)
		for _, check := range []string{twice, exceeds, stopped} {
			want := Pass
			if check == c.fails {
				want = Fail
			}
			if got := verdictOf(t, s, check); got != want {
				t.Errorf("%s: %s: got %s, want %s", c.name, check, got, want)
			}
		}
	}
}
