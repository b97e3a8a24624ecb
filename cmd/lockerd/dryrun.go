package main

import (
	"context"
	"sync"

	"github.com/lockerd/lockerd/cluster"
	"github.com/lockerd/lockerd/freezer"
)

// dryRun is the [cluster.Prepared] for the dry run of a freeze. Its Freeze only returns a text that
// says what would be frozen.
type dryRun struct {
	text string
	once sync.Once
	over chan struct{}
}

func newDryRun(ctx context.Context, x *freezer.Executor, t cluster.Task) (cluster.Prepared, error) {
	text, err := x.Survey(ctx, t.Action, t.Spec)
	if err != nil {
		return nil, err
	}
	return &dryRun{text: text, over: make(chan struct{})}, nil
}

func (r *dryRun) Freeze(context.Context) (string, error) { return r.text, nil }
func (r *dryRun) Renew()                                 {}
func (r *dryRun) Done() <-chan struct{}                  { return r.over }
func (r *dryRun) Err() error                             { return nil }

func (r *dryRun) Thaw() error {
	r.once.Do(func() { close(r.over) })
	return nil
}

func (r *dryRun) Cause() string {
	select {
	case <-r.over:
		return freezer.CauseAsked
	default:
		return ""
	}
}
