package fsm

import (
	"slices"

	"github.com/lockerd/lockerd/fsm/schema"
)

func (t *twin) standsStill(name string) bool {
	return t.now < t.returnBy && slices.ContainsFunc(t.waits, func(w schema.Wait) bool { return slices.Contains(w.Request.Locks, name) })
}

func (t *twin) resumeQueuesIfAllBack() {
	isAbsent := func(w schema.Wait) bool {
		n, _ := t.find(w.Ask.Node)
		return n.Away
	}
	if t.now < t.returnBy && !slices.ContainsFunc(t.waits, isAbsent) {
		t.returnBy = 0
		t.settle()
	}
}
