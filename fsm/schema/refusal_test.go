package schema

import "testing"

func TestEndingRefusalKeepsItsCauseBetweenNodes(t *testing.T) {
	for cause := CauseOwner; cause <= LastCause; cause++ {
		h := &Hold{Locks: []string{"a" + endingSuffix(CauseLease)}, Ending: &Ending{Cause: cause}}
		r, _, err := DecodeResult(AppendResult(nil, EndingRefusal(h)))
		if got := r.EndingCause(); err != nil || got != cause {
			t.Errorf("got the cause %v, %v; want %v", got, err, cause)
		}
	}
	if got := Refusal("too many holds").EndingCause(); got != CauseNone {
		t.Errorf("another refusal has the cause %v", got)
	}
}
