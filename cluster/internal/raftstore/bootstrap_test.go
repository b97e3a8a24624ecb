package raftstore

import (
	"testing"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

func TestCrashDuringTheBootstrapLeavesNoState(t *testing.T) {
	for _, c := range []struct {
		name          string
		term, entries uint64
		want          bool
	}{
		{"only the first term was written", 1, 0, false},
		{"the first entry was written too", 1, 1, true},
		{"a new server has heard from a leader", 2, 0, true},
	} {
		for _, bolt := range []bool{false, true} {
			ignore := func(bool) error { return nil }
			o := Options{Dir: t.TempDir(), Log: hclog.NewNullLogger(), Bolt: bolt, SetMoved: ignore, AllowSegments: ignore}
			with := func(f func(*Stores) error) {
				s, closeStores, err := Open(o)
				if err != nil {
					t.Fatal(err)
				}
				defer closeStores()
				if err := f(s); err != nil {
					t.Fatal(err)
				}
			}
			with(func(s *Stores) error {
				if err := s.Stable.SetUint64([]byte(TermKey), c.term); err != nil || c.entries == 0 {
					return err
				}
				return s.Log.StoreLog(&raft.Log{Index: 1, Term: 1})
			})
			with(func(s *Stores) error {
				got, err := raft.HasExistingState(s.Log, s.Stable, s.Snapshot)
				if term, _ := s.Stable.GetUint64([]byte(TermKey)); got != c.want || got && term != c.term {
					t.Errorf("%s: Raft finds state: %v, with term %d; want %v", c.name, got, term, c.want)
				}
				return err
			})
		}
	}
}
