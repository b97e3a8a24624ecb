package fsm

import (
	"testing"

	"github.com/lockerd/lockerd/fsm/schema"
)

func TestEveryCommandHasAnEffect(t *testing.T) {
	for _, c := range fullCommands() { // see TestEveryKindHasASample
		m := New()
		m.format = schema.LatestFormat
		if m.effect(schema.Ask{}, c).Reason == noRule {
			t.Errorf("Machine.effect has no case for %T", c)
		}
	}
}
