package fsm

import (
	"testing"

	"github.com/lockerd/lockerd/fsm/schema"
)

func TestANoteOfAChildLastsAsAKeptByDoes(t *testing.T) {
	request := schema.Acquire{Locks: []string{"a"}, Owner: "ann", Autounlock: true, Process: schema.Process{Host: "w1", PID: 6}}
	for name, c := range map[string]struct {
		next schema.Command
		want bool
	}{
		"an upgrade": {schema.UseFormat{Format: schema.LatestFormat}, true},
		"a KeptBy":   {schema.KeptBy{Fence: 1}, false},
		"a move":     {schema.Move{Owner: "ann", Fence: 1, Process: schema.Process{Host: "w1", PID: 7}}, false},
	} {
		for _, format := range []uint64{schema.FormatChild - 1, schema.FormatChild} {
			note, err := schema.ForFormat(schema.NoteChild{Fence: 1}, format)
			if err != nil {
				t.Fatal(err)
			}
			m := New()
			apply(m, schema.UseFormat{Format: format}, request, note)
			before := m.Hold(1).KeptForChild()
			apply(m, c.next)
			if after := m.Hold(1).KeptForChild(); !before || after != c.want {
				t.Errorf("format %d: kept for a child: %v before %s, and %v after it", format, before, name, after)
			}
		}
	}
}
