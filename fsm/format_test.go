package fsm

import (
	"errors"
	"testing"

	"github.com/lockerd/lockerd/fsm/internal/wire"
	"github.com/lockerd/lockerd/fsm/schema"
)

// tableOfFormat2 returns a table with a hold, in a cluster that uses format 2.
func tableOfFormat2(t testing.TB) *Machine {
	t.Helper()
	m := New()
	apply(m, schema.Acquire{Owner: "ann", Locks: []string{"a"}}, schema.UseFormat{Format: 2})
	mustCheck(t, m)
	return m
}

func TestTableRemembersItsFormat(t *testing.T) {
	if f := New().Format(); f != 1 {
		t.Errorf("a new table: got format %d, want 1", f)
	}
	b := encode(t, tableOfFormat2(t))
	m, err := restoreFlawless(b)
	if err != nil {
		t.Fatal(err)
	}
	if m.Format() != 2 {
		t.Errorf("restored: got format %d, want 2", m.Format())
	}
	b[len(magic)+1] = schema.LatestFormat + 1
	if _, err := restoreFlawless(seal(b[:len(b)-4])); !errors.Is(err, wire.ErrNewer) {
		t.Errorf("a snapshot of a later format: got %v, want %v", err, wire.ErrNewer)
	}
}
