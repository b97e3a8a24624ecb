package fsm

import (
	"testing"

	"github.com/lockerd/lockerd/fsm/schema"
)

func TestOnlyASyncAfterAProvenEndFreesALock(t *testing.T) {
	const owner, grace = "pod_1_ann", 1000
	gone, good := schema.NoteGone{Ask: schema.Ask{Node: 1, Seq: 1}, Grace: grace}, schema.Synced{Fence: 1, GoneAt: grace, User: "ann", Boot: "b/8"}
	for name, c := range map[string]struct {
		before []schema.Command
		at     schema.Millis
		report schema.Synced
		want   schema.Code
	}{
		"another container of the host": {[]schema.Command{gone, schema.NoteGone{Ask: gone.Ask, Grace: 2 * grace}}, grace + 1, good, schema.Done},
		"no proof":                      {nil, grace + 1, schema.Synced{Fence: 1, GoneAt: 0, User: "ann", Boot: "b/8"}, schema.NotHeld},
		"during the grace":              {[]schema.Command{gone}, grace, good, schema.NotHeld},
		"the holder has renewed":        {[]schema.Command{gone, schema.Renew{Owner: owner, Fence: 1}}, grace + 1, good, schema.NotHeld},
		"the hold has moved":            {[]schema.Command{gone, schema.Move{Owner: owner, Fence: 1, Process: schema.Process{Host: "pod", PID: 2, Boot: "b/7"}}}, grace + 1, good, schema.NotHeld},
		"a sync from before its return": {[]schema.Command{gone, schema.Renew{Owner: owner, Fence: 1}, schema.NoteGone{Ask: gone.Ask, Grace: 2 * grace}}, 3 * grace, good, schema.NotHeld},
		"another user":                  {[]schema.Command{gone}, grace + 1, schema.Synced{Fence: 1, GoneAt: grace, User: "bob", Boot: "b/8"}, schema.Refused},
		"another kernel":                {[]schema.Command{gone}, grace + 1, schema.Synced{Fence: 1, GoneAt: grace, User: "ann", Boot: "c/7"}, schema.Refused},
		"an unknown kernel":             {[]schema.Command{gone}, grace + 1, schema.Synced{Fence: 1, GoneAt: grace, User: "ann", Boot: ""}, schema.Refused},
	} {
		m := writerTable(t, schema.FormatSynced, c.before...)
		m.now = c.at
		got := m.execute(schema.Ask{}, c.report)
		if got.Code != c.want || (m.Hold(1) == nil) != (c.want == schema.Done) {
			t.Errorf("%s: got %+v and the hold %+v, want %v", name, got, m.Hold(1), c.want)
		}
	}
}

func (t *twin) noteGone(c schema.NoteGone) schema.Result {
	for i, h := range t.holds {
		if h.Ask == c.Ask && c.Ask != (schema.Ask{}) && h.Autounlock && h.Resumed == nil && h.ReturnBy() == 0 && h.GoneAt() == 0 {
			t.holds[i].SetGoneAt(t.now + c.Grace)
		}
	}
	return schema.Result{}
}

// synced gets only the hold's own user and boot.
func (t *twin) synced(c schema.Synced) schema.Result {
	h := t.hold(c.Fence)
	switch {
	case h == nil || h.GoneAt() != c.GoneAt || t.now <= c.GoneAt:
		return schema.Result{Code: schema.NotHeld, Fence: c.Fence}
	case c.Boot == "" || c.Boot != h.Process.Boot:
		return schema.Result{Code: schema.Refused}
	}
	r := schema.Result{Fence: h.Fence, Locks: h.Locks}
	t.holderGone(*h)
	t.settle()
	return r
}
