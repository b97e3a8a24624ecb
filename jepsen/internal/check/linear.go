package check

import (
	"fmt"

	"github.com/anishathalye/porcupine"

	"github.com/lockerd/lockerd/jepsen/internal/history"
)

// linearizable checks that some sequential order of the operations on each lock explains all
// answers that clients got. Locks that a request names together are checked together; see the
// function parts.
func linearizable(in Input, pairs []history.Pair, a *audit) Result {
	return judge(parts(operationsOf(pairs, a, in.End.Loses)), a.missing)
}

// judge checks each part by itself. missing is the number of fences that no server's event stream reported.
func judge(all []part, missing int) Result {
	r := Result{Verdict: Pass}
	var undecided []string
	for _, p := range all {
		r.Looked += len(p.ops)
		switch p.check() {
		case porcupine.Illegal:
			n := p.shortestIllegal()
			r.problem(n.index, "%s: no order explains the %d operations until %v; the last one is %s", p.name, n.count, n.until, n.last)
		case porcupine.Unknown:
			undecided = append(undecided, fmt.Sprintf("%s: undecided within %v (%d operations, %d fences unseen)", p.name, checkTime, len(p.ops), missing))
		}
	}
	if len(undecided) > 0 && r.Verdict == Pass {
		r.Verdict = Undecided
	}
	r.Problems = append(r.Problems, undecided...) // added last, so that they do not count towards maxProblems
	return r
}

// Explain returns the model and porcupine's result for the first lock that is not linearizable, so
// that the caller can draw a picture. ok is false if there is no such lock.
func Explain(in Input) (m porcupine.Model, info porcupine.LinearizationInfo, ok bool) {
	s := newRunData(in)
	for _, p := range parts(operationsOf(s.pairs, s.audit, in.End.Loses)) {
		if p.check() != porcupine.Illegal {
			continue
		}
		_, info := porcupine.CheckOperationsVerbose(p.model, knownAt(p.ops, p.shortestIllegal().until), checkTime)
		return p.model, info, true
	}
	return m, info, false
}
