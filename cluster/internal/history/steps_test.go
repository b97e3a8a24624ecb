package history

import (
	"bytes"
	"testing"

	"github.com/lockerd/lockerd/fsm/schema"
)

func TestEnclosingHoldOnlyExtendsARecord(t *testing.T) {
	for _, r := range []Record{{}, {JobName: "alu"}, {Intruder: "bob"}, {Key: 7}} {
		r.Locks, r.Fence = []string{"vcs"}, 9
		plain := appendRecord(nil, origin, &r)
		r.Within = 300
		step := appendRecord(nil, origin, &r)
		if !bytes.HasPrefix(step[exitOffset:], plain[exitOffset:]) {
			t.Errorf("%+v: an earlier release cannot read %x, which does not extend %x", r, step, plain)
		}
		for within, data := range map[schema.Fence][]byte{0: plain, 300: step} {
			got, _, err := encoded(data).decode()
			if err != nil || got.Describe(false).Within != uint64(within) || got.Key != r.Key || got.Intruder != r.Intruder || got.JobName != r.JobName {
				t.Errorf("%+v: got %+v and %v, want the enclosing hold %d", r, got, err, within)
			}
		}
	}
}
