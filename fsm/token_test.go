package fsm

import (
	"bytes"
	"errors"
	"math"
	"slices"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/fsm/internal/wire"
	"github.com/lockerd/lockerd/fsm/schema"
)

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
