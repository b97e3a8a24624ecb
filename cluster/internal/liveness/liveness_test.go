package liveness

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/pidprobe"
)

// noWatcher notices no deaths. The test reports them itself.
type noWatcher struct{}

func (noWatcher) Identify(p pidprobe.Process) (pidprobe.Process, error) { return p, nil }
func (noWatcher) Watch(pidprobe.Process) error                          { return nil }
func (noWatcher) Unwatch(pidprobe.Process)                              {}
func (noWatcher) Close() error                                          { return nil }

// TestADeathIsReportedUntilItIsAccepted has the cluster refuse the first reports of a death.
// The report is repeated until the cluster accepts it. A hold with an anchor is reported only
// after the anchor has closed.
func TestADeathIsReportedUntilItIsAccepted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var reports []fsm.ProcessGone
		refuse := 2
		w := New(Config{
			Log: hclog.NewNullLogger(), Context: t.Context(), Run: func(f func()) { go f() },
			Unanchored: func(_ context.Context, fences []fsm.Fence) ([]fsm.Fence, error) { return fences, nil },
			Report: func(_ context.Context, gone fsm.ProcessGone) error {
				reports = append(reports, gone)
				if refuse--; refuse >= 0 {
					return errors.New("no leader")
				}
				return nil
			},
		}, "here")
		var died func(pidprobe.Process)
		err := w.Start(nil, func(dead func(pidprobe.Process), _ func(error)) (Processes, error) {
			died = dead
			return noWatcher{}, nil
		})
		if err != nil {
			t.Fatal(err)
		}
		p := fsm.Process{Host: "here", PID: 7, Start: 3}
		granted := func(f fsm.Fence, p fsm.Process) fsm.Event {
			return fsm.Event{Kind: fsm.EventGranted, Fence: f, Process: p, Autounlock: true}
		}
		w.Note([]fsm.Event{granted(1, p), granted(2, p), granted(3, fsm.Process{Host: "elsewhere", PID: 7, Start: 3})})
		lift := w.Anchor(2, func() {})
		died(Probed(p))
		time.Sleep(time.Minute)
		synctest.Wait()
		if len(reports) != 3 || !slices.Equal(reports[2].Fences, []fsm.Fence{1}) {
			t.Fatalf("got reports %+v, want 3, the last with fence 1", reports)
		}
		lift()
		time.Sleep(time.Minute)
		synctest.Wait()
		if len(reports) != 4 || !slices.Equal(reports[3].Fences, []fsm.Fence{2}) {
			t.Errorf("after the anchor has closed: got the new reports %+v, want one, with fence 2", reports[3:])
		}
		if !w.Idle() {
			t.Error("a process is still watched")
		}
	})
}
