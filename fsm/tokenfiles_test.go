package fsm

import (
	"slices"
	"testing"

	"github.com/lockerd/lockerd/fsm/schema"
)

func TestFullListOfTokenFilesRefusesUntilOneIsStale(t *testing.T) {
	m := New()
	apply(m, schema.UseFormat{Format: schema.FormatTokenFiles})
	file := func(id, issued uint64) schema.ListToken {
		return schema.ListToken{ID: id, Name: "ann", Role: "client", Key: "k", Issued: issued, Expires: issued + 1}
	}
	for i := range uint64(schema.MaxTokenFiles) {
		m.tokenFiles = append(m.tokenFiles, file(i+2, i))
	}
	full, before := slices.Clone(m.tokenFiles), m.Snapshot()
	if r := apply(m, file(1, expiredFileMemory+1)).Results[0]; r.Code != schema.Refused {
		t.Errorf("got %+v, want a refusal", r)
	}
	if r := apply(m, file(1, expiredFileMemory+2)).Results[0]; r.Code != schema.Done || len(m.tokenFiles) != len(full) {
		t.Errorf("got %+v and %d files, want the place of the one stale file", r, len(m.tokenFiles))
	}
	var saved []byte
	if err := before.EncodeChecked(func(b []byte) error { saved = append(saved, b...); return nil }); err != nil {
		t.Fatal(err)
	}
	back, err := Restore(saved)
	if err != nil || !slices.Equal(back.TokenFiles(), full) {
		t.Errorf("the earlier snapshot does not restore its own list: %v", err)
	}
}
