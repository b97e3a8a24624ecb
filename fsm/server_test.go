package fsm

import (
	"fmt"
	"slices"
	"testing"

	"github.com/lockerd/lockerd/fsm/schema"
)

// TestRemovedServersAreBounded removes more servers than the table remembers, and the table
// drops the oldest. An earlier snapshot does not change.
func TestRemovedServersAreBounded(t *testing.T) {
	m := New()
	apply(m, schema.NodeJoin{Name: "n", Nonce: [16]byte{1}})
	apply(m, schema.NodesAway{Nodes: []schema.Incarnation{1}}) // adds another part to the snapshot
	apply(m, schema.RemoveServer{ID: "first"})
	before := m.Snapshot()
	apply(m, schema.RemoveServer{ID: "first", Out: true})
	for i := range schema.MaxRemoved {
		apply(m, schema.RemoveServer{ID: fmt.Sprint(i), Out: true})
	}
	mustCheck(t, m)
	if before.removed[0].Out {
		t.Error("the earlier snapshot has changed")
	}
	back, err := restoreFlawless(encode(t, m))
	if err != nil {
		t.Fatal(err)
	}
	if !back.Nodes()[0].Away {
		t.Error("the restored node is connected, want disconnected")
	}
	list := back.Removed()
	if len(list) != schema.MaxRemoved || list[0].ID != "0" || list[schema.MaxRemoved-1].ID != fmt.Sprint(schema.MaxRemoved-1) || !slices.Equal(list, m.Removed()) {
		t.Errorf("got %d removed servers, from %+v to %+v", len(list), list[0], list[len(list)-1])
	}
}
