package evidence

import (
	"errors"
	"testing"
)

// A host that has answered after the power switch was on then. It may have fallen silent again for another reason.
func TestAnyAnswerAfterThePowerSwitchKeepsTheLocks(t *testing.T) {
	for voice, want := range map[string]error{"none": nil, "node": ErrAnswered, "holder": ErrAnswered, "waiter": ErrAnswered, "tie": ErrAnswered} {
		s := newScene(t)
		s.play("connect a\ntake x a\nwait 1s\nlose a\ntake x desk\nwait 25s")
		suspect := s.step(PowerCheck{}).Suspect
		if suspect == nil {
			t.Fatalf("no host is due:\n%s", &s.out)
		}
		off := SwitchedOff{suspect, s.now, s.table.Counts().Fence}
		s.play("wait 2s\nspeaks a " + voice + "\nwait 1s\nspeaks a none\nwait 10s")
		s.inquire(Examine{suspect})
		out := s.step(off)
		if !errors.Is(out.Err, want) || (len(out.Commands) == 0) != (want != nil) {
			t.Errorf("voice %s: got %v and the commands %v, want %v", voice, out.Err, out.Commands, want)
		}
	}
}
