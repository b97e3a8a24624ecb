package liveness

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/rules/fact"
	"github.com/lockerd/lockerd/pidprobe"
)

// tellingKernel tells the status of its only process between two times.
type tellingKernel struct {
	noWatcher
	status      int
	from, until time.Time
	open        atomic.Int32 // descriptors
}

func (k *tellingKernel) WatchStatus(pidprobe.Process) ExitStatus {
	k.open.Add(1)
	return toldStatus{k}
}

type toldStatus struct{ *tellingKernel }

func (s toldStatus) Status(time.Duration) (int, bool) {
	return s.status, !time.Now().Before(s.from) && time.Now().Before(s.until)
}

func (s toldStatus) Close() { s.open.Add(-1) }

func TestLeftoversOfAKilledProcessAreCutShort(t *testing.T) {
	const left, cut = fact.KeptLeftovers, fact.KeptCutShort
	for name, c := range map[string]struct {
		status      int
		from, until time.Duration
		failures    int
		anchorFirst bool
		want        []fact.Kept
	}{
		"killed":                     {status: 137, until: time.Hour, want: []fact.Kept{cut}},
		"anchor before the grant":    {status: 137, until: time.Hour, anchorFirst: true, want: []fact.Kept{cut}},
		"success":                    {status: 0, until: time.Hour, want: []fact.Kept{left}},
		"error":                      {status: 1, until: time.Hour, want: []fact.Kept{left}},
		"error above the signals":    {status: 255, until: time.Hour, want: []fact.Kept{left}},
		"never told":                 {status: 137, want: []fact.Kept{left}},
		"told only for a zombie":     {status: 143, until: time.Millisecond, want: []fact.Kept{cut}},
		"told after a late reaping":  {status: 137, from: time.Minute, until: time.Hour, want: []fact.Kept{left, cut}},
		"no leader for the 1st note": {status: 137, until: time.Hour, failures: 2, want: []fact.Kept{cut}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var got []fact.Kept
				w := New(Config{
					Log: hclog.NewNullLogger(), Context: t.Context(), Run: func(f func()) { go f() },
					Unanchored: func(_ context.Context, fences []schema.Fence) ([]schema.Fence, error) { return fences, nil },
					Report:     func(context.Context, schema.ProcessGone) error { return nil },
					Kept: func(_ context.Context, note schema.KeptBy) error {
						c.failures--
						if c.failures >= 0 {
							return errors.New("no leader")
						}
						got = append(got, note.Kind)
						return nil
					},
				}, "here")
				kernel := &tellingKernel{status: c.status, from: time.Now().Add(c.from), until: time.Now().Add(c.until)}
				err := w.Start(nil, func(func(pidprobe.Process), func(error)) (Processes, error) { return kernel, nil })
				if err != nil {
					t.Fatal(err)
				}
				p := schema.Process{Host: "here", PID: 7, Start: 3}
				var lift func()
				if c.anchorFirst {
					lift = w.Anchor(1, func() {})
				}
				w.Note([]schema.Event{{Kind: schema.EventGranted, Fence: 1, Process: p, Autounlock: true}})
				if !c.anchorFirst {
					lift = w.Anchor(1, func() {})
				}
				w.died(Probed(p))
				time.Sleep(5 * time.Minute)
				lift()
				time.Sleep(time.Minute)
				synctest.Wait()
				if !slices.Equal(got, c.want) {
					t.Errorf("got the notes %q, want %q", got, c.want)
				}
				if !w.Idle() || kernel.open.Load() != 0 {
					t.Errorf("after the hold: idle is %v, and %d descriptors are open", w.Idle(), kernel.open.Load())
				}
			})
		})
	}
}
