package liveness

import (
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/hashicorp/go-hclog"

	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/host/family"
	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/pidprobe"
)

// A modelTree has the parent of each pid. Each process has begun in the tick of its pid.
type modelTree struct {
	noWatcher
	parents map[int32]int32
}

func (modelTree) KnowsChildren() bool { return true }

func (m modelTree) FindHolder(p pidprobe.Process) *family.Holder {
	h := &family.Holder{Stat: procfs.Stat{PID: p.PID, Start: p.Start, Group: 1}}
	for pid := m.parents[p.PID]; pid != 0; pid = m.parents[pid] {
		h.Ancestors = append(h.Ancestors, family.ID{PID: pid, Start: uint64(pid)})
	}
	return h
}

// Clients learn of their grants at once, but the node gets the events at any later time.
func TestRequestsNameTheHoldsOfTheirAncestorsDespiteLateNews(t *testing.T) {
	if unshifted(1) != 1 {
		t.Skip("this test runs in a time namespace")
	}
	certain := 0
	for seed := range uint64(300) {
		r, tree := rand.New(rand.NewPCG(seed, 0)), modelTree{parents: map[int32]int32{1: 0}}
		w := New(Config{Log: hclog.NewNullLogger(), Context: t.Context(), Run: func(func()) {}, Boot: "boot", Answers: func(schema.Ask) bool { return true }}, "h")
		err := w.Start(nil, func(func(pidprobe.Process), func(error)) (Processes, error) { return tree, nil })
		if err != nil {
			t.Fatal(err)
		}
		var holds, news []schema.Event
		holdsOf := func(list []schema.Event, pid int32) []schema.Event {
			return slices.DeleteFunc(slices.Clone(list), func(e schema.Event) bool { return e.Process.PID != pid })
		}
		for fence := schema.Fence(1); fence < 60; fence++ {
			switch pid, n := 1+r.Int32N(int32(len(tree.parents))), r.IntN(10); {
			case n < 2:
				tree.parents[int32(len(tree.parents))+1] = pid
			case n < 4:
				some := r.IntN(len(news) + 1)
				w.Note(news[:some])
				news = news[some:]
			case n < 7 && len(holds) > 0:
				i := r.IntN(len(holds))
				released := holds[i]
				released.Kind = schema.EventReleased
				holds, news = slices.Delete(holds, i, i+1), append(news, released)
			default:
				a := schema.Acquire{ID: schema.RequestID{byte(fence)}, Autounlock: true, Process: schema.Process{Host: "h", Boot: "boot", PID: pid, Start: uint64(pid)}}
				claim, named := w.Asks(a, false)
				for above := tree.parents[pid]; above != 0; above = tree.parents[above] {
					has, isLate := holdsOf(holds, above), slices.ContainsFunc(holdsOf(news, above), func(e schema.Event) bool { return e.Kind == schema.EventReleased })
					i := slices.IndexFunc(named, func(p schema.Ancestor) bool { return p.PID == above })
					var only schema.Fence
					if i >= 0 {
						only = named[i].Only
					}
					switch {
					case len(has) > 0 && i < 0, len(has) == 0 && i >= 0 && !isLate:
					case len(has) > 1 && only != 0, len(has) == 1 && only != has[0].Fence && (only != 0 || !isLate):
					default:
						certain += min(int(only), 1)
						continue
					}
					t.Fatalf("seed %d: process %d names %v, but its ancestor %d has %v", seed, pid, named, above, has)
				}
				claim.Answer(fence)
				granted := schema.Event{Kind: schema.EventGranted, ID: a.ID, Process: a.Process, Autounlock: true, Fence: fence}
				holds, news = append(holds, granted), append(news, granted)
			}
		}
		w.Note(news)
		for _, h := range holds {
			w.Over(h.Fence)
		}
		if left := len(w.asked) + len(w.children) + w.busyAskers; left > 0 {
			t.Fatalf("seed %d: %d notes outlast their holds", seed, left)
		}
	}
	if certain < 300 {
		t.Errorf("only %d requests had a certain job", certain)
	}
}
