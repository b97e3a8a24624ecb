package fsm

import "testing"

func TestOnlyASyncAfterAProvenEndFreesALock(t *testing.T) {
	const owner, grace = "pod_1_ann", 1000
	gone, good := NoteGone{Ask{1, 1}, grace}, Synced{Fence: 1, GoneAt: grace, User: "ann", Boot: "b/8"}
	for name, c := range map[string]struct {
		before []Command
		at     Millis
		report Synced
		want   Code
	}{
		"another container of the host": {[]Command{gone, NoteGone{gone.Ask, 2 * grace}}, grace + 1, good, Done},
		"no proof":                      {nil, grace + 1, Synced{1, 0, "ann", "b/8"}, NotHeld},
		"during the grace":              {[]Command{gone}, grace, good, NotHeld},
		"the holder has renewed":        {[]Command{gone, Renew{Owner: owner, Fence: 1}}, grace + 1, good, NotHeld},
		"the hold has moved":            {[]Command{gone, Move{owner, 1, Process{Host: "pod", PID: 2, Boot: "b/7"}}}, grace + 1, good, NotHeld},
		"a sync from before its return": {[]Command{gone, Renew{Owner: owner, Fence: 1}, NoteGone{gone.Ask, 2 * grace}}, 3 * grace, good, NotHeld},
		"another user":                  {[]Command{gone}, grace + 1, Synced{1, grace, "bob", "b/8"}, Refused},
		"another kernel":                {[]Command{gone}, grace + 1, Synced{1, grace, "ann", "c/7"}, Refused},
		"an unknown kernel":             {[]Command{gone}, grace + 1, Synced{1, grace, "ann", ""}, Refused},
	} {
		m := writerTable(t, FormatSynced, c.before...)
		m.now = c.at
		got := m.execute(Ask{}, c.report)
		if got.Code != c.want || (m.Hold(1) == nil) != (c.want == Done) {
			t.Errorf("%s: got %+v and the hold %+v, want %v", name, got, m.Hold(1), c.want)
		}
	}
}

func (t *twin) noteGone(c NoteGone) Result {
	for i, h := range t.holds {
		if h.Ask == c.Ask && c.Ask != (Ask{}) && h.Autounlock && h.Resumed == nil && h.ReturnBy() == 0 && h.GoneAt() == 0 {
			t.holds[i].setGoneAt(t.now + c.Grace)
		}
	}
	return Result{}
}

// synced gets only the hold's own user and boot.
func (t *twin) synced(c Synced) Result {
	h := t.hold(c.Fence)
	switch {
	case h == nil || h.GoneAt() != c.GoneAt || t.now <= c.GoneAt:
		return Result{Code: NotHeld, Fence: c.Fence}
	case c.Boot == "" || c.Boot != h.Process.Boot:
		return Result{Code: Refused}
	}
	r := Result{Fence: h.Fence, Locks: h.Locks}
	t.holderGone(*h)
	t.settle()
	return r
}
