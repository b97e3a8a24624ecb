package cluster

import (
	"os"
	"testing"

	"github.com/lockerd/lockerd/cluster/internal/datadir"
	"github.com/lockerd/lockerd/fsm/schema"
)

func TestRebootEndsHoldsWithOutsideWork(t *testing.T) {
	f := newFarm(t, 1, func(c *Config) { c.machine = &datadir.Machine{Name: "m1", Boot: "b1"} })
	n := f.nodes[0]
	holds := func() []*schema.Hold {
		table, err := n.Table(t.Context(), false)
		must(t, err)
		return table.Holds
	}
	p := schema.Process{Host: "h", PID: int32(os.Getpid()), Start: 1, Boot: "b1"}
	var fence schema.Fence
	for i, lock := range []string{"running", "stranded"} {
		fence = n.mustAcquire(t, schema.Acquire{Owner: lock, Locks: []string{lock}, Process: p, Autounlock: true}, func(schema.Event) {}).Fence
		must(t, waitUntil("the note", func() bool {
			_, err := n.Submit(t.Context(), schema.NoteOutside{Owner: lock, Fence: fence, Turn: 1, Text: "container db"})
			return err == nil && holds()[i].Details().Outside != ""
		}))
	}
	_, err := n.Submit(t.Context(), schema.ProcessGone{Process: p, Fences: []schema.Fence{fence}})
	must(t, err)
	if left := holds(); len(left) != 2 || !left[1].Stranded() {
		t.Fatalf("got the holds %+v, want a running and a stranded one", left)
	}
	must(t, n.Close(t.Context()))
	f.confs[0].machine = &datadir.Machine{Name: "m1", Boot: "b2"}
	n = f.start(0)
	must(t, waitUntil("the end of both holds", func() bool { return len(holds()) == 0 }))
}
