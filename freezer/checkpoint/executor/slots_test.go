package executor

import (
	"os"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/freezer/checkpoint/fencefile"
	"github.com/lockerd/lockerd/internal/holding/batch"
	"github.com/lockerd/lockerd/internal/test/testenv"
)

func TestJobWithASlotsFileIsLeftToItsLockersh(t *testing.T) {
	testenv.NeedRoot(t, "only root can create fence files")
	fence := fencefile.Path(lockName + "-slots")
	if err := fencefile.Place(fence); err != nil {
		t.Fatal(err)
	}
	defer os.Remove(fence)
	defer os.Remove(batch.SlotsBeside(fence))
	j := startCounting(t, 0, fencefile.Variable+"="+fence)
	for slots, want := range map[string]bool{"\n": false, "0,1\n": true} {
		if err := os.WriteFile(batch.SlotsBeside(fence), []byte(slots), 0o644); err != nil {
			t.Fatal(err)
		}
		release, err := lockFenceFile(t.Context(), j.pids[0])
		if err == nil {
			release()
		}
		if refused := err != nil && strings.Contains(err.Error(), "send TERM"); refused != want {
			t.Errorf("slots %q: got error %v, want a refusal: %v", slots, err, want)
		}
	}
}
