package fsm

import "testing"

func TestAHoldNeverForgetsThatItHadTies(t *testing.T) {
	plain := Acquire{Owner: "ann", ID: RequestID{1}, Locks: []string{"a"}, Block: true, Autounlock: true, Process: Process{Host: "h", PID: 7}}
	tied := plain
	tied.HadTies = true
	other, release := Acquire{Owner: "bob", Locks: plain.Locks}, Release{Owner: "bob", Locks: plain.Locks}
	for name, c := range map[string]struct {
		format   uint64
		commands []Command
		want     bool
	}{
		"no ties":              {LatestFormat, []Command{plain}, false},
		"the request":          {LatestFormat, []Command{tied, plain}, true},
		"a repeat":             {LatestFormat, []Command{plain, tied}, true},
		"a waiter":             {LatestFormat, []Command{other, tied, plain, release}, true},
		"a waiter's repeat":    {LatestFormat, []Command{other, plain, tied, release}, true},
		"a note":               {LatestFormat, []Command{plain, NoteHadTies{[]Fence{1, 5}}, NoteTies{[]Fence{1}, false}}, true},
		"the next holder":      {LatestFormat, []Command{tied, other, Release{Fence: 1}, plain}, false},
		"the format before it": {FormatHadTies - 1, []Command{tied, NoteHadTies{[]Fence{1}}}, false},
	} {
		m := New()
		apply(m, UseFormat{Format: c.format})
		apply(m, c.commands...)
		for _, m := range []*Machine{m, restored(t, m)} {
			h := m.Hold(m.Counts().Fence)
			if h == nil || h.Owner != "ann" || h.HadTies() != c.want {
				t.Errorf("%s: got the hold %+v, want one of ann that had ties: %v", name, h, c.want)
			}
		}
	}
}
