package fsm

import (
	"bytes"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/fsm/internal/wire"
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

// tableWithRevokedTokens returns a table of format 3 with a hold and three revoked tokens.
func tableWithRevokedTokens(t testing.TB) *Machine {
	t.Helper()
	m := tableOfFormat2(t)
	apply(m, schema.UseFormat{Format: schema.FormatTokens}, schema.RevokeToken{ID: 300}, schema.RevokeToken{ID: math.MaxUint64}, schema.RevokeToken{ID: 7})
	mustCheck(t, m)
	return m
}

func encodeSnapshot(t testing.TB, s *Snapshot) (b []byte) {
	t.Helper()
	if err := s.Encode(func(chunk []byte) error { b = append(b, chunk...); return nil }); err != nil {
		t.Fatal(err)
	}
	return b
}

func TestRestoredTableKeepsRevokedTokens(t *testing.T) {
	m, err := restoreFlawless(encode(t, tableWithRevokedTokens(t)))
	if err != nil {
		t.Fatal(err)
	}
	for id, want := range map[uint64]bool{0: false, 7: true, 8: false, 300: true, math.MaxUint64: true} {
		if got := m.Revoked(id); got != want {
			t.Errorf("token %d: got revoked %v, want %v", id, got, want)
		}
	}
}

func TestRevokingLeavesEarlierSnapshotsUnchanged(t *testing.T) {
	m := tableWithRevokedTokens(t)
	m.revoked = slices.Grow(m.revoked, 8) // with spare capacity, a buggy insertion would change the shared list
	s, want := m.Snapshot(), encode(t, m)
	done := make(chan struct{})
	go func() { // for the race detector
		defer close(done)
		apply(m, schema.RevokeToken{ID: 1}, schema.RevokeToken{ID: 8})
	}()
	during := encodeSnapshot(t, s)
	<-done
	if !bytes.Equal(during, want) || !bytes.Equal(encodeSnapshot(t, s), want) {
		t.Error("the earlier snapshot has changed")
	}
}

func TestFullListRefusesNewTokensAndForgetsNone(t *testing.T) {
	m := New()
	apply(m, schema.UseFormat{Format: schema.FormatTokens})
	for i := range uint64(maxRevoked - 1) { // each command copies the list, so fill it directly
		m.revoked = append(m.revoked, 1<<63+i)
	}
	if r := apply(m, schema.RevokeToken{ID: 1}).Results[0]; r.Code != schema.Done || !m.Revoked(1) {
		t.Errorf("the last id that fits: got %+v, want done", r)
	}
	full := slices.Clone(m.revoked)
	if r := apply(m, schema.RevokeToken{ID: 2}).Results[0]; r.Code != schema.Refused || !strings.Contains(r.Reason, "rotate the key") {
		t.Errorf("one id too many: got %+v, want a refusal that says to rotate the key", r)
	}
	if r := apply(m, schema.RevokeToken{ID: 1}).Results[0]; r.Code != schema.Done {
		t.Errorf("an id that is in the full list: got %+v, want done", r)
	}
	mustCheck(t, m)
	back, err := restoreFlawless(encode(t, m))
	if err != nil {
		t.Fatal(err)
	}
	if !slices.Equal(back.revoked, full) {
		t.Error("the full list has changed")
	}

	stop, chunks := errors.New("disk full"), 0
	err = m.Snapshot().Encode(func(b []byte) error {
		if chunks++; len(b) >= 2*wire.ChunkSize {
			t.Errorf("got a chunk of %d bytes, want about %d", len(b), wire.ChunkSize)
		}
		return stop
	})
	if !errors.Is(err, stop) || chunks != 1 {
		t.Errorf("error at the first chunk: got %d chunks, %v; want no chunk after the error", chunks, err)
	}
}

func TestRestoreRefusesDamagedListsOfRevokedTokens(t *testing.T) {
	list := func(ids ...uint64) []byte {
		s := tableWithRevokedTokens(t).Snapshot()
		s.revoked = ids
		return encodeSnapshot(t, s)
	}
	patched := func(m *Machine, i int, v byte) []byte {
		b := encode(t, m)
		b[i] = v
		return seal(b[:len(b)-4])
	}
	const format, count = len(magic) + 1, len(magic) + 2
	for _, tc := range []struct {
		name string
		b    []byte
		text string
	}{
		{"repeated id", list(7, 7), "I19: revoked token 7"},
		{"out of order", list(8, 7), "I19: revoked token 7"},
		{"too many ids", list(make([]uint64, maxRevoked+1)...), "revoked tokens: 65537 is more than the limit"},
		{"count larger than the data", patched(tableWithRevokedTokens(t), count, 127), "revoked tokens: the data ends too early"},
		{"format 2 with a list", patched(tableWithRevokedTokens(t), format, 2), ""},
		{"format 3 without a list", patched(tableOfFormat2(t), format, schema.FormatTokens), ""},
	} {
		if _, err := restoreFlawless(tc.b); !errors.Is(err, wire.ErrCorrupt) || !strings.Contains(err.Error(), tc.text) {
			t.Errorf("%s: got %v, want %v with %q", tc.name, err, wire.ErrCorrupt, tc.text)
		}
	}
	good := encode(t, tableWithRevokedTokens(t))
	for i := format; i < len(good)-4; i++ {
		if _, err := restoreFlawless(seal(good[:i])); !errors.Is(err, wire.ErrCorrupt) {
			t.Errorf("cut to %d bytes: got %v, want %v", i, err, wire.ErrCorrupt)
		}
	}
}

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
