package check

import (
	"testing"
	"time"

	"github.com/lockerd/lockerd/jepsen/internal/history"
)

func TestOnlyAHostThatIsCutOffMayBeSwitchedOff(t *testing.T) {
	for _, tt := range []struct {
		fault, did string
		healedFor  time.Duration
		want       Verdict
	}{
		{"hostcut", "a", 0, Pass},
		{"hostcutall", "b a", time.Second, Pass},
		{"hostcut", "a", time.Minute, Fail},
		{"hostcut", "b", 0, Fail},
		{"linkcut", "n1 | a", 0, Fail},
	} {
		ops := []history.Op{{Type: history.Info, F: tt.fault, Value: tt.did}}
		if tt.healedFor > 0 {
			ops = append(ops, history.Op{Type: history.OK, F: tt.fault})
		}
		ops = append(ops, history.Op{Type: history.Info, F: history.SwitchOff, Node: "a", Time: tt.healedFor})
		if got := sparedHosts(&runData{Input: Input{Ops: ops}}); got.Verdict != tt.want {
			t.Errorf("%+v: got %+v", tt, got)
		}
	}
}
