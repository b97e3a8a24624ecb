package jobs

import "cmp"

// Below FormatLedger, and for runs without a Call, a result only counts its failures, and knows the last two. The last
// one decides for all of them. These rules must not change, because logs are replayed.

func (j *Result) countFailure(run *Run) {
	if !run.Call.Stated() {
		j.Failure, j.Failures, j.Since = run, j.Failures+1, cmp.Or(j.Since, run.Ended)
		return
	}
	if j.Failure == nil {
		j.Since = run.Ended
	}
	previous := j.Failure
	diesAgain := run.strict && run.isDeath() && j.previous != nil && previous.isDeath()
	if diesAgain && !j.previous.isDeath() { // a clean end must find it
		previous = j.previous
	}
	j.Failure, j.previous, j.Failures = run, previous, j.Failures+1
}

func (j *Result) closeCounted(r remedy) {
	all, last := false, false
	switch r.kind {
	case bySuccess, byContact, byDismissal:
		all = true
	case byCleanEnd:
		last = j.Failure.isDeath()
		all = last && (j.previous == nil || j.previous.isDeath())
	case byRestore, bySave, byLateStatus:
		last = r.closes(failureOf(j.Failure))
	case byReturn:
	}
	switch {
	case all, last && j.Failures == 1:
		j.setOpenFailures(nil)
	case last:
		j.Failure, j.previous, j.Failures = cmp.Or(j.previous, j.Failure), nil, j.Failures-1
	}
}

// countedFailures converts the failures for a ledger.
func (j *Result) countedFailures() []openFailure {
	if j.Failure == nil {
		return nil
	}
	if j.Failures == 1 {
		return []openFailure{failureOf(j.Failure)}
	}
	earlier := failureOf(cmp.Or(j.previous, j.Failure))
	earlier.count, earlier.since = j.Failures-1, j.Since
	hidesOthers := earlier.count > 1 || j.previous == nil
	earlier.needsSuccess = earlier.needsSuccess || hidesOthers && !earlier.last.isDeath()
	return []openFailure{earlier, failureOf(j.Failure)}
}
