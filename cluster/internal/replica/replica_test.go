package replica

import (
	"bytes"
	"context"
	"encoding/binary"
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/lockerd/lockerd/fsm/schema"
)

func entryOf(now schema.Millis, commands ...schema.Command) []byte {
	e := schema.Entry{Now: now}
	for _, c := range commands {
		e.Proposals = append(e.Proposals, schema.Proposal{Command: c})
	}
	return schema.AppendEntry(nil, e)
}

func persist(t *testing.T, r *Replica) []byte {
	t.Helper()
	snap, err := r.Snapshot()
	if err != nil {
		t.Fatal(err)
	}
	store := raft.NewInmemSnapshotStore()
	sink, err := store.Create(1, 1, 1, raft.Configuration{}, 1, nil)
	if err != nil {
		t.Fatal(err)
	}
	if err := snap.Persist(sink); err != nil {
		t.Fatal(err)
	}
	_, stored, err := store.Open(sink.ID())
	if err != nil {
		t.Fatal(err)
	}
	b, err := io.ReadAll(stored)
	if err != nil {
		t.Fatal(err)
	}
	return b
}

// TestRestoreSetsTheAppliedIndex restores a snapshot in another replica. There, a reader waits
// for an entry that the snapshot includes.
func TestRestoreSetsTheAppliedIndex(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := New(Hooks{})
		r.Apply(&raft.Log{Index: 41, Data: entryOf(5, schema.Acquire{Owner: "amy", Locks: []string{"a"}})})
		b := persist(t, r)

		to := New(Hooks{})
		read := make(chan error, 1)
		go func() { read <- to.WaitFor(context.Background(), 41) }()
		synctest.Wait()
		if err := to.Restore(io.NopCloser(bytes.NewReader(b))); err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		select {
		case err := <-read:
			if err != nil {
				t.Error(err)
			}
		default:
			t.Error("the reader still waits after the restore")
		}
		if to.AppliedIndex() != 41 || to.machine.Digest() != r.machine.Digest() {
			t.Errorf("got index %d, want 41; digests %x and %x", to.AppliedIndex(), to.machine.Digest(), r.machine.Digest())
		}
		late, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		if err := to.WaitFor(late, 42); err == nil {
			t.Error("WaitFor(42) succeeded, want an error: entry 42 was never applied")
		}
	})
}

// TestRestoreRefusesDamagedSnapshots restores damaged snapshots. Each one is refused, and the
// table does not change.
func TestRestoreRefusesDamagedSnapshots(t *testing.T) {
	r := New(Hooks{})
	for i := range 20 {
		r.Apply(&raft.Log{Index: uint64(i + 1), Data: entryOf(5, schema.Acquire{Owner: "amy", Locks: []string{string(rune('a' + i))}})})
	}
	whole := persist(t, r)
	before := r.machine.Digest()
	bad := [][]byte{nil, whole[:7], whole[:8], append(binary.BigEndian.AppendUint64(nil, 9), "garbage"...)}
	for cut := 9; cut < len(whole); cut += 7 {
		bad = append(bad, whole[:cut])
	}
	for i, b := range bad {
		if err := r.Restore(io.NopCloser(bytes.NewReader(b))); err == nil {
			t.Errorf("case %d, %d bytes: restored, want an error", i, len(b))
		}
	}
	if r.machine.Digest() != before || r.AppliedIndex() != 20 {
		t.Error("a refused snapshot has changed the table")
	}
}

// TestAnUnreadableEntryHalts applies an entry that cannot be decoded, and then a good one. The
// replica has skipped an entry, so it must not apply any later one.
func TestAnUnreadableEntryHalts(t *testing.T) {
	r := New(Hooks{})
	var halted error
	r.Hooks.Halt = func(err error) { halted = err }
	if _, ok := r.Apply(&raft.Log{Index: 7, Data: []byte("garbage")}).(error); !ok || halted == nil {
		t.Errorf("got halt with %v, want an error", halted)
	}
	if _, ok := r.Apply(&raft.Log{Index: 8, Data: entryOf(1, schema.Acquire{Owner: "amy", Locks: []string{"a"}})}).(error); !ok {
		t.Error("a later entry was applied")
	}
	if r.AppliedIndex() != 0 || r.machine.Counts().Holds != 0 {
		t.Errorf("got index %d and %+v, want 0 and an empty table", r.AppliedIndex(), r.machine.Counts())
	}
}

// Raft would label such a snapshot with the index of the entry that the table lacks.
func TestNoSnapshotAfterAnEntryThatCannotBeApplied(t *testing.T) {
	r := New(Hooks{})
	r.Apply(&raft.Log{Index: 1, Data: entryOf(5, schema.Tick{})})
	persist(t, r)
	r.Apply(&raft.Log{Index: 2, Data: []byte{0xff}})
	if _, err := r.Snapshot(); err == nil {
		t.Error("got a snapshot, want an error")
	}
}
