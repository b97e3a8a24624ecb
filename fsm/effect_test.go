package fsm

import "testing"

func TestEveryCommandHasAnEffect(t *testing.T) {
	for _, c := range fullCommands() { // see TestEveryKindHasASample
		m := New()
		m.format = LatestFormat
		if m.effect(Ask{}, c).Reason == noRule {
			t.Errorf("Machine.effect has no case for %T", c)
		}
	}
}
