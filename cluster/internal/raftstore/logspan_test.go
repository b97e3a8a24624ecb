package raftstore

import (
	"encoding/binary"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/hashicorp/raft"
)

func TestOnlySnapshottedEntriesMayBeMissing(t *testing.T) {
	for _, tt := range []struct {
		name     string
		log      [][2]uint64
		snapshot uint64
		want     string
	}{
		{"an empty log", nil, 0, ""},
		{"no snapshot yet", [][2]uint64{{1, 9}}, 0, ""},
		{"the first entry is missing", [][2]uint64{{2, 9}}, 0, "entry 1 is missing"},
		{"an entry in the middle is missing", [][2]uint64{{1, 4}, {6, 9}}, 0, "entry 5 is missing"},
		{"truncated after a snapshot", [][2]uint64{{50, 120}}, 100, ""},
		{"all entries truncated", nil, 100, ""},
		{"truncated up to the snapshot", [][2]uint64{{101, 120}}, 100, ""},
		{"truncated beyond the snapshot", [][2]uint64{{102, 120}}, 100, "entry 101 is missing"},
		{"a gap up to a snapshot from the leader", [][2]uint64{{1, 20}, {101, 120}}, 100, ""},
		{"a gap before a later snapshot", [][2]uint64{{1, 20}, {101, 220}}, 200, ""},
		{"a gap that ends after the snapshot", [][2]uint64{{1, 20}, {103, 120}}, 100, "entry 101 is missing"},
		{"a gap after the snapshot", [][2]uint64{{1, 20}, {90, 110}, {112, 120}}, 100, "entry 111 is missing"},
		{"only entries before the snapshot", [][2]uint64{{1, 20}, {30, 40}}, 100, ""},
	} {
		t.Run(tt.name, func(t *testing.T) {
			var s logSpans
			for _, run := range tt.log {
				for i := run[0]; i <= run[1]; i++ {
					if err := s.note(binary.BigEndian.AppendUint64(nil, i)); err != nil {
						t.Fatal(err)
					}
				}
			}
			err := s.checkComplete(tt.snapshot)
			if tt.want == "" && err != nil || tt.want != "" && (err == nil || !strings.Contains(err.Error(), tt.want)) {
				t.Errorf("got error %v, want %q", err, tt.want)
			}
		})
	}
	var s logSpans
	if err := errors.Join(s.note(binary.BigEndian.AppendUint64(nil, 7)), s.note(binary.BigEndian.AppendUint64(nil, 8))); err != nil {
		t.Fatal(err)
	}
	for _, key := range [][]byte{nil, {1}, binary.BigEndian.AppendUint64(nil, 8), binary.BigEndian.AppendUint64(nil, 3)} {
		if s.note(key) == nil {
			t.Errorf("key %x after entry 8 was accepted, want an error", key)
		}
	}
}

// gappedDir creates the data directory of a server with a gap in its log. The server had the
// entries 1 to 20, and then got a snapshot up to entry 100.
func gappedDir(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	s, closeStores, err := openIn(dir, true)
	if err != nil {
		t.Fatal(err)
	}
	for i := uint64(1); i <= 120; i++ {
		if i > 20 && i <= 100 {
			continue
		}
		if err := s.Log.StoreLog(&raft.Log{Index: i, Term: 1, Data: []byte("entry")}); err != nil {
			t.Fatal(err)
		}
	}
	sink, err := s.Snapshot.Create(1, 100, 1, raft.Configuration{}, 1, nil)
	if err == nil {
		_, err = sink.Write([]byte("table"))
	}
	if err = errors.Join(err, sink.Close(), closeStores()); err != nil {
		t.Fatal(err)
	}
	return dir
}

func TestLogWithAGapBelowItsSnapshotOpens(t *testing.T) {
	dir := gappedDir(t)
	_, closeStores, err := openIn(dir, true)
	if err != nil {
		t.Fatal(err)
	}
	if err := closeStores(); err != nil {
		t.Fatal(err)
	}
	states, err := filepath.Glob(filepath.Join(dir, snapshotDir, "*", "state.bin"))
	if err != nil || len(states) != 1 {
		t.Fatalf("got snapshots %v, %v; want 1", states, err)
	}
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	refused := func(want string) {
		t.Helper()
		_, closeStores, err := openIn(dir, true)
		if err == nil {
			_ = closeStores()
		}
		if err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "\n") {
			t.Errorf("got error %v, want one line with %q", err, want)
		}
	}
	must(os.WriteFile(states[0], []byte("tablf"), 0o600))
	refused(snapshotDir + " is damaged (no snapshot can be read: ")
	must(os.RemoveAll(filepath.Dir(states[0])))
	refused("entry 21 is missing: there is no snapshot")
}

func TestFollowingLogDropsWhatASnapshotReplaced(t *testing.T) {
	mem := raft.NewInmemStore()
	cache, err := raft.NewLogCache(512, mem)
	if err != nil {
		t.Fatal(err)
	}
	log := FollowingLog{cache}
	store := func(from, to uint64) {
		t.Helper()
		var ls []*raft.Log
		for i := from; i <= to; i++ {
			ls = append(ls, &raft.Log{Index: i, Term: 1})
		}
		if err := log.StoreLogs(ls); err != nil {
			t.Fatal(err)
		}
	}
	store(1, 10)
	store(11, 12) // no gap, so nothing is dropped
	if first, _ := log.FirstIndex(); first != 1 {
		t.Fatalf("the log starts at %d, want 1", first)
	}
	store(101, 103)
	first, _ := log.FirstIndex()
	last, _ := log.LastIndex()
	if first != 101 || last != 103 {
		t.Errorf("got entries %d to %d, want 101 to 103", first, last)
	}
	var l raft.Log
	if err := log.GetLog(12, &l); !errors.Is(err, raft.ErrLogNotFound) {
		t.Errorf("entry 12: got %+v, %v; want it dropped", l, err)
	}
	if err := log.GetLog(102, &l); err != nil || l.Index != 102 {
		t.Errorf("entry 102: got %+v, %v", l, err)
	}
}
