package reads

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/lockerd/lockerd/cluster/internal/access"
	"github.com/lockerd/lockerd/cluster/internal/history"
	"github.com/lockerd/lockerd/cluster/internal/liveness"
	"github.com/lockerd/lockerd/cluster/internal/pace"
	"github.com/lockerd/lockerd/cluster/internal/replica"
	"github.com/lockerd/lockerd/cluster/internal/view"
	"github.com/lockerd/lockerd/fsm/schema"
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
		if got, err := LastCommand(log, c.applied, c.commit); got != c.want || err != nil {
			t.Errorf("applied %d, committed %d: got %d, %v, want %d", c.applied, c.commit, got, err, c.want)
		}
	}
	if got, err := LastCommand(log, 4, 8); err == nil {
		t.Errorf("missing entries: got %d, want an error", got)
	}
}

var errNoQuorum = errors.New("no quorum")

// cutOff is an Owner that reaches no leader.
type cutOff struct{}

func (cutOff) CatchUp(context.Context) (Point, error)                  { return Point{}, errNoQuorum }
func (cutOff) CommandLines(context.Context, []schema.Process) []string { return nil }
func (cutOff) OtherHistories() []history.Source                        { return nil }

func TestOnlyAStaleReadWorksWithoutALeader(t *testing.T) {
	r, ctx := New(cutOff{}, replica.New(replica.Hooks{}), nil, pace.New(time.Second)), t.Context()
	errOf := func(_ any, err error) error { return err }
	_, _, captureErr := r.Capture(ctx, false)
	for name, err := range map[string]error{
		"Capture":         captureErr,
		"Ended":           errOf(r.Ended(ctx, 1)),
		"HoldersOf":       errOf(r.HoldersOf(ctx, "a")),
		"Holds":           errOf(r.Holds(ctx, access.HoldQuery{})),
		"ListOrders":      errOf(r.ListOrders(ctx, true)),
		"LocksOn":         errOf(r.LocksOn(ctx, "h")),
		"Obstacles":       errOf(r.Obstacles(ctx, nil)),
		"Owned":           errOf(r.Owned(ctx, liveness.Place{})),
		"ReadClaimStates": r.ReadClaimStates(ctx, nil),
		"ReadService":     errOf(r.ReadService(ctx, view.ServiceQuery{})),
		"Status":          errOf(r.Status(ctx, "amy", []string{"a"})),
		"Why":             errOf(r.Why(ctx, "a", "")),
	} {
		if !errors.Is(err, errNoQuorum) {
			t.Errorf("%s: got %v, want %v", name, err, errNoQuorum)
		}
	}
	_, table, err := r.Capture(ctx, true)
	if table == nil || err != nil {
		t.Errorf("a stale read: got %v, want the table", err)
	}
}

// A check that began before a read says nothing about the time of that read.
func TestReadersShareOnlyALaterCheck(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var checks atomic.Uint64
		var all sync.WaitGroup
		c := NewChecker(func() (uint64, error) { return checks.Add(1), nil }, func() error { time.Sleep(time.Second); return nil }, all.Go)
		for _, want := range []uint64{1, 2, 2} {
			all.Go(func() {
				got, err := c.Index(t.Context())
				if got != want || err != nil {
					t.Errorf("got check %d and %v, want check %d", got, err, want)
				}
			})
			synctest.Wait()
		}
		all.Wait()
	})
}
