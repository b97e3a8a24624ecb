package fsm

import "testing"

func TestANoteOfAChildLastsAsAKeptByDoes(t *testing.T) {
	request := Acquire{Locks: []string{"a"}, Owner: "ann", Autounlock: true, Process: Process{Host: "w1", PID: 6}}
	for name, c := range map[string]struct {
		next Command
		want bool
	}{
		"an upgrade": {UseFormat{LatestFormat}, true},
		"a KeptBy":   {KeptBy{Fence: 1}, false},
		"a move":     {Move{Owner: "ann", Fence: 1, Process: Process{Host: "w1", PID: 7}}, false},
	} {
		for _, format := range []uint64{formatChild - 1, formatChild} {
			note, err := ForFormat(NoteChild{1}, format)
			if err != nil {
				t.Fatal(err)
			}
			m := New()
			apply(m, UseFormat{format}, request, note)
			before := m.Hold(1).KeptForChild()
			apply(m, c.next)
			if after := m.Hold(1).KeptForChild(); !before || after != c.want {
				t.Errorf("format %d: kept for a child: %v before %s, and %v after it", format, before, name, after)
			}
		}
	}
}
