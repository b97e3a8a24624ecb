package check

import (
	"testing"
	"time"

	"github.com/lockerd/lockerd/jepsen/internal/history"
)

// failoverScript cuts off the host of job a. After the given time, a's hold ends, and job b starts.
func failoverScript(after time.Duration, cause string) *script {
	s := newScript()
	s.end.Workload, s.end.Loses = "failover", true
	step := func(job int, t history.Type, f string) {
		name := []string{"a", "b"}[job]
		s.add(history.Op{Process: job, Type: t, F: f, Locks: []string{"l"}, Owner: name, Node: name, Fence: uint64(job + 1), Failover: 10 * time.Second})
	}
	step(0, history.Invoke, history.Acquire)
	step(0, history.OK, history.Acquire)
	step(0, history.Invoke, history.Job)
	step(1, history.Invoke, history.Acquire)
	s.add(history.Op{Process: history.Nemesis, Type: history.Info, F: "hostcut", Value: "a"})
	s.now += after
	s.event("released", "l", "a", 1, cause)
	step(1, history.OK, history.Acquire)
	step(1, history.Invoke, history.Job)
	step(1, history.OK, history.Job)
	s.now += time.Minute
	s.add(history.Op{Process: history.Nemesis, Type: history.OK, F: "hostcut"})
	step(0, history.OK, history.Job)
	return s
}

func TestJobMayExistAfterItsFailoverButNotRun(t *testing.T) {
	for _, c := range []struct {
		cause     string
		late, ran bool
		want      Verdict
	}{
		{"failover", true, false, Pass},
		{"failover", true, true, Fail},
		{"owner", true, false, Fail},
		{"broken", true, false, Pass},
		{"broken", true, true, Fail},
		{"broken", false, false, Fail},
	} {
		s := failoverScript(12*time.Second, c.cause)
		if c.late {
			s.event("late", "l", "a", 1, "")
		}
		s.end.Overlaps = []Overlap{{"a", "b", c.ran}}
		if v := verdictOf(t, s, "one job at a time"); v != c.want {
			t.Errorf("%+v: got %s", c, v)
		}
	}
}

func TestLockMustLeaveASilentHost(t *testing.T) {
	for after, want := range map[time.Duration]Verdict{12 * time.Second: Pass, 21 * time.Second: Fail} {
		if v := verdictOf(t, failoverScript(after, "failover"), "nothing outlasts its end"); v != want {
			t.Errorf("after %v: got %s, want %s", after, v, want)
		}
	}
}
