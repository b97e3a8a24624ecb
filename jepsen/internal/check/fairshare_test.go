package check

import (
	"testing"
	"time"

	"github.com/lockerd/lockerd/jepsen/internal/history"
)

// Ann waits for a slot while Bob's later requests are granted. The starvation check accepts that only in a pool
// with fair shares, only while another job of Ann's has a slot, and only for a limited number of grants.
func TestFairSharesExcuseOnlyABoundedWait(t *testing.T) {
	for name, c := range map[string]struct {
		fair     bool
		holder   string
		waited   time.Duration // the holder, before its grant
		grants   int           // of later requests
		releases int           // before this one of the grants
		want     Verdict
	}{
		"its user holds for a round":     {true, "h_1_ann", 0, 26, 25, Pass},
		"its user holds for many rounds": {true, "h_1_ann", 0, 50, 49, Fail},
		"its user is being served":       {true, "h_1_ann", time.Hour, 50, 49, Pass},
		"the pool is not fair":           {false, "h_1_ann", 0, 26, 25, Fail},
		"another user holds":             {true, "h_1_eve", 0, 26, 25, Fail},
		"its user releases early":        {true, "h_1_ann", time.Hour, 26, 3, Fail},
	} {
		s := newScript()
		for _, kind := range []history.Type{history.Invoke, history.OK} {
			s.add(history.Op{Process: 7, Type: kind, F: history.Count, Locks: []string{"l"}, Slots: 2, Fair: c.fair})
		}
		s.op(8, history.Invoke, history.Acquire, "l", c.holder, 0)
		s.now += c.waited
		s.op(8, history.OK, history.Acquire, "l", c.holder, 1)
		s.op(9, history.Invoke, history.Acquire, "l", "h_2_ann", 0)
		for i := range c.grants {
			if i == c.releases {
				s.put(8, c.holder, 1)
			}
			s.get(1, "h_3_bob", uint64(i+2))
			s.put(1, "h_3_bob", uint64(i+2))
		}
		s.now += time.Minute
		s.op(9, history.Info, history.Acquire, "l", "h_2_ann", 0)
		if v := verdictOf(t, s, "nobody waits in vain"); v != c.want {
			t.Errorf("%s: got %s, want %s", name, v, c.want)
		}
	}
}
