package liveness

import (
	"context"
	"errors"
	"math"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/host/filelock"
	"github.com/lockerd/lockerd/internal/rules/ident"
)

// The keeper and the file's lock both end during an outage. The node reads the table again before its report gets through.
func TestEndOfAFileLockIsReportedAfterAnOutage(t *testing.T) {
	file := ident.LockedFile{Inode: math.MaxUint64, Fcntl: true} // nobody has this lock
	_, err := filelock.Lock{File: file}.HasEnded()
	if err != nil {
		t.Skip("this system lists no locks:", err)
	}
	synctest.Test(t, func(t *testing.T) {
		var hasLeader atomic.Bool
		w := New(Config{
			Log: hclog.NewNullLogger(), Context: t.Context(), Run: func(f func()) { go f() },
			Unanchored: func(_ context.Context, fences []schema.Fence) ([]schema.Fence, error) { return fences, nil },
			Report: func(context.Context, schema.ProcessGone) error {
				if !hasLeader.Load() {
					return errors.New("no leader")
				}
				return nil
			},
		}, "here")
		died := startWithoutWatcher(t, w)
		hold := Hold{Process: schema.Process{Host: "here", PID: 7, Start: 3}, Fence: 1, File: File{file, "/a"}}
		w.Adopt([]Hold{hold}, nil, nil)
		died(Probed(hold.Process))
		time.Sleep(time.Second)

		fences, queueNumbers := w.Known()
		w.Adopt([]Hold{hold}, fences, queueNumbers)
		time.Sleep(time.Second)
		hasLeader.Store(true)
		time.Sleep(time.Minute)
		if !w.Idle() {
			t.Error("the hold is not reported")
		}
	})
}
