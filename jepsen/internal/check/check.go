package check

import (
	"fmt"
	"time"

	"github.com/lockerd/lockerd/jepsen/internal/history"
)

// Verdict is what a check says.
type Verdict string

const (
	Pass      Verdict = "pass"
	Fail      Verdict = "fail"
	Undecided Verdict = "undecided"
)

// Result is the outcome of one check.
type Result struct {
	Check    string   `json:"check"`
	Verdict  Verdict  `json:"verdict"`
	Looked   int      `json:"looked"` // number of things examined; see Check.needsData
	Problems []string `json:"problems,omitempty"`
	More     int      `json:"more,omitempty"`  // problems beyond those listed
	First    int      `json:"first,omitempty"` // index of the first offending operation, for the report
}

// maxProblems is how many problems a result lists. The others are only counted.
const maxProblems = 5

func (r *Result) problem(index int, format string, args ...any) {
	r.Verdict = Fail
	if len(r.Problems) >= maxProblems {
		r.More++
		return
	}
	if r.First == 0 {
		r.First = index
	}
	r.Problems = append(r.Problems, fmt.Sprintf(format, args...))
}

// Input is the record of a run.
type Input struct {
	Ops    []history.Op
	Events []history.Event
	End    End
}

// End is the state that was found after all faults were healed and all clients had stopped.
type End struct {
	Workload string        `json:"workload"`
	Loses    bool          `json:"loses,omitempty"`   // holds may end without a release by their owners
	Guard    bool          `json:"guard,omitempty"`   // the set that clients write under the lock refuses old fences
	Hasten   float64       `json:"hasten,omitempty"`  // clocks ran fast or slow by at most this factor; 0 means 1
	Nemesis  bool          `json:"nemesis,omitempty"` // faults were requested
	Healed   time.Duration `json:"healed"`            // when the last fault was healed
	Recover  time.Duration `json:"recover"`           // from Healed until all nodes served; 0 = never
	Fence    uint64        `json:"fence"`             // the last fence granted
	Kept     []string      `json:"kept,omitempty"`    // holds and waiters that are left in the table
	Digests  []Digest      `json:"digests,omitempty"`
	Set      []int         `json:"set,omitempty"`   // content of the set that clients write under the lock
	Ended    []string      `json:"ended,omitempty"` // processes that ended unexpectedly
	Logs     []string      `json:"logs,omitempty"`  // log lines of panics and data races
	Growth   []Growth      `json:"growth,omitempty"`
	Overlaps []Overlap     `json:"overlaps,omitempty"`
	Installs int           `json:"snapshot_installs,omitempty"` // snapshots that servers received
	Agree    bool          `json:"agree"`                       // the digests were compared at the same log index
}

// minRealTime converts a duration on the servers' clocks to the shortest real time that it may
// take. The servers' clocks may run fast.
func (e End) minRealTime(span time.Duration) time.Duration {
	return time.Duration(float64(span) / max(e.Hasten, 1))
}

// Digest is the digest of a node's table at a log index.
type Digest struct {
	Node   string `json:"node"`
	Index  uint64 `json:"index"`
	Digest string `json:"digest"`
}

// purpose returns a filter for the operations that a workload must produce to test anything, such
// as deaths for "autounlock". It returns nil if the workload needs no particular operation.
func purpose(workload string) func(history.Op) bool {
	switch workload {
	case "set", "fenced":
		return func(op history.Op) bool { return op.F == history.Write && op.Type == history.OK }
	case "autounlock", "faraway":
		return func(op history.Op) bool { return op.F == history.Death }
	case "break":
		return func(op history.Op) bool { return op.F == history.Break && op.Type == history.OK }
	case "pools":
		return func(op history.Op) bool { return op.F == history.Count && op.Type == history.OK }
	case "freeze":
		return func(op history.Op) bool { return op.F == history.Frozen }
	case "once":
		return func(op history.Op) bool { return op.F == history.Acquire && op.Error == history.Skipped }
	case "jobs", "failover", "poweroff":
		return func(op history.Op) bool {
			return op.F == history.Job && op.Type == history.OK && op.Value != history.Finished
		}
	case "timeout":
		return func(op history.Op) bool { return op.F == history.Lost }
	}
	return nil
}

// purposeMet counts the operations that match purpose. If there are none, Check.needsData turns the
// verdict Pass into Undecided.
func purposeMet(in Input) Result {
	return Result{Verdict: Pass, Looked: countPurpose(in.End.Workload, in.Ops)}
}

// Worked says whether ops has an operation of the kind that the workload is meant to test.
func Worked(workload string, ops []history.Op) bool {
	return purpose(workload) == nil || countPurpose(workload, ops) > 0
}

func countPurpose(workload string, ops []history.Op) (n int) {
	is := purpose(workload)
	for _, op := range ops {
		if is(op) {
			n++
		}
	}
	return n
}

// Overall is Fail if any check failed, else Undecided if any check was undecided, else Pass.
func Overall(results []Result) Verdict {
	v := Pass
	for _, r := range results {
		if r.Verdict == Fail {
			return Fail
		}
		if r.Verdict == Undecided {
			v = Undecided
		}
	}
	return v
}
