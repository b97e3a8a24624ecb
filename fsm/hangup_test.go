package fsm

import (
	"testing"

	"github.com/lockerd/lockerd/fsm/schema"
)

func TestAHoldNeverForgetsThatItHadTies(t *testing.T) {
	plain := schema.Acquire{Owner: "ann", ID: schema.RequestID{1}, Locks: []string{"a"}, Block: true, Autounlock: true, Process: schema.Process{Host: "h", PID: 7}}
	tied := plain
	tied.HadTies = true
	other, release := schema.Acquire{Owner: "bob", Locks: plain.Locks}, schema.Release{Owner: "bob", Locks: plain.Locks}
	for name, c := range map[string]struct {
		format   uint64
		commands []schema.Command
		want     bool
	}{
		"no ties":              {schema.LatestFormat, []schema.Command{plain}, false},
		"the request":          {schema.LatestFormat, []schema.Command{tied, plain}, true},
		"a repeat":             {schema.LatestFormat, []schema.Command{plain, tied}, true},
		"a waiter":             {schema.LatestFormat, []schema.Command{other, tied, plain, release}, true},
		"a waiter's repeat":    {schema.LatestFormat, []schema.Command{other, plain, tied, release}, true},
		"a note":               {schema.LatestFormat, []schema.Command{plain, schema.NoteHadTies{Fences: []schema.Fence{1, 5}}, schema.NoteTies{Fences: []schema.Fence{1}, Tied: false}}, true},
		"the next holder":      {schema.LatestFormat, []schema.Command{tied, other, schema.Release{Fence: 1}, plain}, false},
		"the format before it": {schema.FormatHadTies - 1, []schema.Command{tied, schema.NoteHadTies{Fences: []schema.Fence{1}}}, false},
	} {
		m := New()
		apply(m, schema.UseFormat{Format: c.format})
		apply(m, c.commands...)
		for _, m := range []*Machine{m, restored(t, m)} {
			h := m.Hold(m.Counts().Fence)
			if h == nil || h.Owner != "ann" || h.HadTies() != c.want {
				t.Errorf("%s: got the hold %+v, want one of ann that had ties: %v", name, h, c.want)
			}
		}
	}
}
