package cluster

import (
	"testing"

	"github.com/hashicorp/raft"
)

func TestLastCommandSkipsOtherEntries(t *testing.T) {
	log := raft.NewInmemStore()
	for i, kind := range []raft.LogType{raft.LogCommand, raft.LogCommand, raft.LogNoop, raft.LogCommand, raft.LogBarrier, raft.LogConfiguration} {
		if err := log.StoreLog(&raft.Log{Index: uint64(i + 1), Type: kind}); err != nil {
			t.Fatal(err)
		}
	}
	for _, c := range []struct{ applied, commit, want uint64 }{
		{0, 0, 0},
		{1, 1, 1},
		{1, 2, 2},
		{1, 3, 2},
		{2, 3, 2},
		{2, 4, 4},
		{2, 6, 4},
		{4, 6, 4},
		{200, 100, 200}, // a snapshot was installed meanwhile
	} {
		if got, err := lastCommand(log, c.applied, c.commit); got != c.want || err != nil {
			t.Errorf("applied %d, committed %d: got %d, %v, want %d", c.applied, c.commit, got, err, c.want)
		}
	}
	if got, err := lastCommand(log, 4, 8); err == nil {
		t.Errorf("missing entries: got %d, want an error", got)
	}
}
