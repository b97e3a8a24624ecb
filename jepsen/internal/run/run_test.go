package run

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/lockerd/lockerd/jepsen/internal/check"
	"github.com/lockerd/lockerd/jepsen/internal/history"
)

// TestClientsContinueUntilALockIsGranted: the faults may end while dead processes still hold all
// locks. Their deaths are noticed only after some seconds. If the clients stopped before that,
// no lock would be granted after the last heal, and the run would fail although the cluster
// works.
func TestClientsContinueUntilALockIsGranted(t *testing.T) {
	const never = time.Hour
	tests := []struct {
		name  string
		dies  time.Duration // when a process dies, counted from the last heal
		gets  time.Duration // when a client gets a lock, counted from the last heal
		least time.Duration // the shortest time for which the clients must continue
		most  time.Duration
		want  check.Verdict
	}{
		{"at once", 0, time.Millisecond, minWorkTime, minWorkTime + lookEvery, check.Pass},
		{"late", 0, 7 * time.Second, 7 * time.Second, 7*time.Second + lookEvery, check.Pass},
		{"a process dies only after the grant", 5 * time.Second, time.Millisecond, 5 * time.Second, 5*time.Second + lookEvery, check.Pass},
		{"too late", 0, 17 * time.Second, 17 * time.Second, 17*time.Second + lookEvery, check.Fail},
		{"never", 0, never, workTime, minWorkTime + workTime + lookEvery, check.Fail},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := &session{Config: Config{Workload: "faraway"}, rec: history.NewRecorder()}
				get := func() {
					op := history.Op{Process: 1, Type: history.Invoke, F: history.Acquire, Locks: []string{"l"}, Owner: "u1"}
					s.rec.Add(op)
					op.Type, op.Fence = history.OK, 1
					s.rec.Add(op)
				}
				get() // before the last heal, so it does not count
				healed := s.rec.Now()
				time.AfterFunc(tt.dies, func() {
					s.rec.Add(history.Op{Process: 1, Type: history.Info, F: history.Death, Owner: "u1"})
				})
				defer time.AfterFunc(tt.gets, get).Stop()
				s.keepWorking(t.Context(), healed)
				if took := s.rec.Now() - healed; took < tt.least || took > tt.most {
					t.Errorf("clients went on for %v, want %v to %v", took, tt.least, tt.most)
				}
				end := check.End{Workload: s.Workload, Loses: true, Healed: healed, Recover: time.Millisecond}
				for _, r := range check.All(check.Input{Ops: s.rec.Ops(), End: end}) {
					if r.Check == "it recovers" && r.Verdict != tt.want {
						t.Errorf("%s: got verdict %s %v, want %s", r.Check, r.Verdict, r.Problems, tt.want)
					}
				}
			})
		})
	}
}
