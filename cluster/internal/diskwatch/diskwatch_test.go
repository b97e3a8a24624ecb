package diskwatch

import (
	"errors"
	"math"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/lockerd/lockerd/cluster/internal/life"
	"github.com/lockerd/lockerd/cluster/internal/raftstore"
	"github.com/lockerd/lockerd/cluster/internal/replica"
)

var errBroken = errors.New("broken")

// server is an Owner that counts the calls of its watch. Its first snapshots fail.
type server struct {
	files                          atomic.Pointer[error]
	failures, snapshots, handOvers atomic.Int32
}

func (s *server) CheckFiles() error  { return valueOf(&s.files) }
func (*server) DiskIsHung() bool     { return false }
func (s *server) HandOver()          { s.handOvers.Add(1) }
func (*server) AppliedIndex() uint64 { return 0 }

func (s *server) TakeSnapshot(uint64) error {
	if s.snapshots.Add(1) <= s.failures.Load() {
		return errBroken
	}
	return nil
}

func watch(t *testing.T, minFree int64) (*Watch, *server) {
	s, log := new(server), hclog.NewNullLogger()
	l := life.New(t.Context(), log)
	w := New(s, Config{Dir: t.TempDir(), MinFree: minFree, SnapshotBytes: 100, Trailing: 1000, Replica: replica.New(replica.Hooks{}), Life: l, Log: log})
	l.Run(w.Run)
	t.Cleanup(func() { l.Stop(nil); l.Wait() })
	return w, s
}

func TestOnlyANearlyFullDiskMakesTheServerHandOver(t *testing.T) {
	for minFree, want := range map[int64]bool{0: false, math.MaxInt64: true} {
		synctest.Test(t, func(t *testing.T) {
			w, s := watch(t, minFree)
			time.Sleep(3 * raftstore.CheckEvery)
			if low, handsOver := w.Space.IsLow(), s.handOvers.Load() > 0; low != want || handsOver != want {
				t.Errorf("%d bytes are wanted: the disk is low: %v, and the server hands over: %v; want %v", minFree, low, handsOver, want)
			}
		})
	}
}

func TestFailedSnapshotIsReportedAndRepeated(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, s := watch(t, 0)
		s.failures.Store(1)
		check := func(when string, snapshots int32, want error) {
			t.Helper()
			synctest.Wait()
			if n, err := s.snapshots.Load(), w.SnapshotFailure(); n != snapshots || !errors.Is(err, want) {
				t.Errorf("%s: got %d snapshots and the failure %v, want %d and %v", when, n, err, snapshots, want)
			}
		}
		w.LogWritten(99)
		check("with a short log", 0, nil)
		w.LogWritten(1)
		check("with a long log", 1, errBroken)
		time.Sleep(compactPause + 3*raftstore.CheckEvery)
		check("after the pause", 2, nil)
	})
}

func TestLackOfDescriptorsSaysNothingAboutTheFiles(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w, s := watch(t, 0)
		for _, step := range []struct{ found, want error }{{syscall.EMFILE, nil}, {errBroken, errBroken}, {syscall.EMFILE, errBroken}, {nil, nil}} {
			s.files.Store(&step.found)
			time.Sleep(2 * raftstore.CheckEvery)
			if got := w.LostFiles(); !errors.Is(got, step.want) {
				t.Errorf("after %v: got %v, want %v", step.found, got, step.want)
			}
		}
	})
}
