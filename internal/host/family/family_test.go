package family

import (
	"os"
	"slices"
	"testing"

	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/internal/test/testenv"
)

func TestMain(m *testing.M) { os.Exit(testenv.Isolated(m).Run()) }

// In these scenes, each process has begun in the tick of its pid. The holder is 20, and has got its lock in tick 30.
// Process 1 reaps orphans, 5 is an interactive shell, and 10 is a calling script.
func TestOnlyChildrenThatBeganUnderTheLockKeepIt(t *testing.T) {
	type parents = map[int32]int32
	for name, c := range map[string]struct {
		leads     bool
		takers    []ID
		snapshots []parents // in the ticks 100, 200 and so on; the holder has ended just before the first one that lacks it
		want      []int32
	}{
		"a child":                            {snapshots: []parents{{10: 5, 20: 10, 40: 20}, {40: 1}}, want: []int32{40}},
		"a child that no snapshot has shown": {snapshots: []parents{{10: 5, 98: 1}}, want: []int32{98}},
		"a grandchild":                       {snapshots: []parents{{20: 1, 40: 20, 41: 40}, {41: 1}}, want: []int32{41}},
		"the successor of an orphan":         {snapshots: []parents{{40: 1}, {150: 1}}, want: []int32{150}},
		"a successor that comes late":        {snapshots: []parents{{40: 1}, {}, {201: 1}}, want: []int32{201}},
		"a leader's background work":         {leads: true, snapshots: []parents{{20: 5, 40: 1}, {40: 1}}, want: []int32{40}},
		"the subshell that took the lock":    {takers: []ID{{25, 25}}, snapshots: []parents{{25: 1, 26: 1}}, want: []int32{25}},

		"an older worker and its child":     {snapshots: []parents{{20: 1, 25: 20, 40: 25}, {25: 1, 40: 25}}},
		"the rest of a pipeline":            {leads: true, snapshots: []parents{{31: 5, 40: 31}}},
		"a job below another shepherd":      {snapshots: []parents{{10: 5, 40: 35}}},
		"a sibling":                         {snapshots: []parents{{10: 5, 40: 10}}},
		"a sibling whose script has ended":  {snapshots: []parents{{20: 1, 40: 1}, {40: 1}}},
		"the orphan of a sibling":           {snapshots: []parents{{10: 5, 20: 10, 40: 1}, {10: 5, 40: 1}}},
		"the next command of the caller":    {snapshots: []parents{{98: 1}}},
		"an orphan from after the end":      {snapshots: []parents{{10: 5, 100: 1}}},
		"a stranger while a child works on": {snapshots: []parents{{40: 1, 41: 40}, {40: 1, 150: 1}}, want: []int32{40}},
	} {
		group := int32(10)
		if c.leads {
			group = 20
		}
		process := func(pid, parent int32) procfs.Stat {
			return procfs.Stat{PID: pid, Parent: parent, Group: group, Start: uint64(pid)}
		}
		f := New(Holder{process(20, 10), !c.leads, []int32{1, 10, 5}}, Moment{30, 30}, c.takers...)
		for i, table := range c.snapshots {
			now := 100 * (i + 1)
			s := newSnapshot(Moment{uint64(now), int32(now)}, map[int32]bool{group: true})
			s.reapers[1], s.reapers[35] = true, true
			for pid, parent := range table {
				s.add(process(pid, parent))
			}
			if table[20] == 0 {
				f.NoteEnd(Moment{uint64(now - 1), int32(now - 1)})
			}
			if f.IsOver() {
				t.Errorf("%s: the family is over before snapshot %d", name, i+1)
			}
			f.Follow(s)
		}
		var got []int32
		for _, p := range f.Orphans() {
			got = append(got, p.PID)
		}
		if !slices.Equal(got, c.want) || f.IsOver() != (c.want == nil) {
			t.Errorf("%s: the lock is kept by %v, and over is %v; want %v", name, got, f.IsOver(), c.want)
		}
	}
}
