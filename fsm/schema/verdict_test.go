package schema

import "testing"

func TestEveryCauseIsClassified(t *testing.T) {
	for c := range Cause(255) {
		exists := c <= LastCause || c.String() != "unknown"
		if exists && c.Class() == unclassified {
			t.Errorf("the cause %d (%v) is missing in Cause.class", c, c)
		}
		if !exists && (Job{}).Judge(c, Exited(0)) != VerdictFailed {
			t.Errorf("the unknown cause %d is a good end", c)
		}
	}
}

// judgeOfFormat11 must not change: logs of that format must give the same results for ever.
func judgeOfFormat11(j Job, cause Cause, exit Exit) Verdict {
	status, known := exit.Status()
	switch {
	case cause == CauseBroken, cause == CauseLimit, cause == CauseLease, cause == CauseFailover:
		return VerdictFailed
	case exit == ExitNotRun, exit == ExitSaved, cause == CauseResumed:
		return VerdictUnknown
	case exit.Accepted():
		return VerdictSucceeded
	case cause.GivesWay() && (j.Resumes || !j.Reports):
		return VerdictUnknown
	case cause.GivesWay(), status != 0, !known && j.Reports:
		return VerdictFailed
	case known:
		return VerdictSucceeded
	}
	return VerdictUnknown
}

func TestReleasedEndsKeepTheirVerdicts(t *testing.T) {
	for _, j := range []Job{{}, {Reports: true}, {Resumes: true}, {Reports: true, Resumes: true}} {
		for cause := range CauseDrained + 1 {
			for exit := range lastAccepted + 1 {
				got, want := j.Judge(cause, exit), judgeOfFormat11(j, cause, exit)
				if got != want {
					t.Fatalf("%+v, %v, exit %d: got %v, want %v", j, cause, exit, got, want)
				}
			}
		}
	}
}
