package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"time"

	"github.com/lockerd/lockerd/internal/rules/ctxtime"
)

// fakeExecutor freezes nothing. It notes the times of the calls. A gate is a channel that blocks a
// step. The step hangs until the channel is closed, or the order has ended.
type fakeExecutor struct {
	name string

	mu           sync.Mutex
	prepareErr   error                    // returned by Prepare
	freezeErr    error                    // returned by Freeze
	gates        map[string]chan struct{} // by step
	parts        []*fakeFreeze
	closed       bool
	thawFailures int        // how many thaws fail before one succeeds
	rng          *rand.Rand // if set, steps take random times, and some fail
	oneAtATime   bool       // Prepare fails until all earlier orders are over
	oneFrozen    bool       // Freeze fails while another order is frozen, as with real executors
}

// fakeFreeze is the part of one node in one order.
type fakeFreeze struct {
	exec     *fakeExecutor
	task     Task
	prepared time.Time
	frozen   time.Time // zero: never
	thawed   time.Time // zero: not yet
	cause    string
	done     chan struct{}
	timer    *time.Timer
	renewed  time.Time // the last renewal of the lease
	lease    *time.Timer
}

func newFakeExecutor(name string) *fakeExecutor {
	return &fakeExecutor{name: name, gates: make(map[string]chan struct{})}
}

// block makes every call of a step hang, until release is called. The step is "prepare",
// "freeze" or "thaw". If an order id follows "prepare" or "freeze", as in "prepare 2", only
// the calls for that order hang.
func (x *fakeExecutor) block(step string) (release func()) {
	x.mu.Lock()
	defer x.mu.Unlock()
	gate := make(chan struct{})
	x.gates[step] = gate
	return sync.OnceFunc(func() {
		x.mu.Lock()
		defer x.mu.Unlock()
		delete(x.gates, step)
		close(gate)
	})
}

// pass waits for the gate of a step, or for a random time.
func (x *fakeExecutor) pass(ctx context.Context, step string) error {
	x.mu.Lock()
	gate := x.gates[step]
	took, err := time.Duration(0), error(nil)
	if !strings.Contains(step, " ") {
		took, err = x.chance(step)
	}
	x.mu.Unlock()
	if err != nil || took > 0 {
		_ = ctxtime.Sleep(ctx, took)
		return cmp.Or(err, ctx.Err())
	}
	if gate == nil {
		return nil
	}
	select {
	case <-gate:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// chance returns how long a step takes, and whether it fails. Both are random if rng is set.
func (x *fakeExecutor) chance(step string) (took time.Duration, err error) {
	if x.rng == nil {
		return 0, nil
	}
	took = time.Duration(x.rng.Int64N(int64(slowestThaw)))
	if step != "thaw" && x.rng.IntN(10) == 0 {
		took *= 20
	}
	if step != "thaw" && x.rng.IntN(25) == 0 {
		err = errors.New("random failure")
	}
	return took, err
}

func (x *fakeExecutor) Prepare(ctx context.Context, t Task) (Prepared, error) {
	for _, step := range []string{"prepare", fmt.Sprint("prepare ", t.Order)} {
		if err := x.pass(ctx, step); err != nil {
			return nil, err
		}
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	for _, f := range x.parts {
		if x.oneAtATime && f.cause == "" {
			return nil, fmt.Errorf("order %d is not over yet", f.task.Order)
		}
	}
	if x.prepareErr != nil {
		return nil, x.prepareErr
	}
	f := &fakeFreeze{exec: x, task: t, prepared: time.Now(), done: make(chan struct{})}
	x.parts = append(x.parts, f)
	return f, nil
}

func (x *fakeExecutor) Close() error {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.closed = true
	for _, f := range x.parts {
		if !f.frozen.IsZero() && f.thawed.IsZero() {
			return fmt.Errorf("%s was closed with order %d frozen", x.name, f.task.Order)
		}
	}
	return nil
}

func (f *fakeFreeze) Freeze(ctx context.Context) (string, error) {
	x := f.exec
	for _, step := range []string{"freeze", fmt.Sprint("freeze ", f.task.Order)} {
		if err := x.pass(ctx, step); err != nil {
			return "", err
		}
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	for _, g := range x.parts {
		if x.oneFrozen && g.cause == "" && !g.frozen.IsZero() {
			return "", fmt.Errorf("order %d is not over yet", g.task.Order)
		}
	}
	switch {
	case x.freezeErr != nil:
		return "", x.freezeErr
	case f.cause != "":
		return "", errors.New("thawed already")
	}
	f.frozen = time.Now()
	f.renewed = f.frozen
	f.lease = time.AfterFunc(f.task.Lease, func() { f.undo("quorum") })
	if f.task.Timeout > 0 {
		f.timer = time.AfterFunc(f.task.Timeout, func() { f.undo("deadline") })
	}
	return "3 processes", nil
}

func (f *fakeFreeze) Renew() {
	f.exec.mu.Lock()
	defer f.exec.mu.Unlock()
	if f.cause == "" && f.lease != nil {
		f.renewed = time.Now()
		f.lease.Reset(f.task.Lease)
	}
}

func (f *fakeFreeze) Thaw() error {
	if err := f.exec.pass(context.Background(), "thaw"); err != nil {
		return err
	}
	f.exec.mu.Lock()
	if f.exec.thawFailures > 0 {
		f.exec.thawFailures--
		f.exec.mu.Unlock()
		return errors.New("thaw fails on purpose")
	}
	f.exec.mu.Unlock()
	f.undo("asked")
	return nil
}

// undo thaws, and notes the cause.
func (f *fakeFreeze) undo(cause string) {
	f.exec.mu.Lock()
	defer f.exec.mu.Unlock()
	if f.cause != "" {
		return
	}
	f.cause, f.thawed = cause, time.Now()
	if f.timer != nil {
		f.timer.Stop()
	}
	if f.lease != nil {
		f.lease.Stop()
	}
	close(f.done)
}

func (f *fakeFreeze) Done() <-chan struct{} { return f.done }

func (f *fakeFreeze) Err() error { return nil }

func (f *fakeFreeze) Cause() string {
	f.exec.mu.Lock()
	defer f.exec.mu.Unlock()
	return f.cause
}

// freezes returns copies of this executor's parts in orders, the oldest first.
func (x *fakeExecutor) freezes() []fakeFreeze {
	x.mu.Lock()
	defer x.mu.Unlock()
	var list []fakeFreeze
	for _, f := range x.parts {
		list = append(list, *f)
	}
	return list
}

// isFrozen reports whether the executor has frozen something that is not thawed yet.
func (x *fakeExecutor) isFrozen() bool {
	for _, f := range x.freezes() {
		if !f.frozen.IsZero() && f.thawed.IsZero() {
			return true
		}
	}
	return false
}
