package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"time"

	"github.com/lockerd/lockerd/client/admin"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/settings/explain"
	"github.com/lockerd/lockerd/transport"
)

// releaseTime is the timeout for releasing a lock, and for handing it over to an order. If releasing a
// hold with autounlock fails, the cluster still ends the hold when lockctl exits.
const releaseTime = 10 * time.Second

// heldLock is the lock of --lock, which stays held while a freeze lasts. Without --lock, the
// *heldLock is nil. Its method fence then returns 0, and handOver and release do nothing.
type heldLock struct {
	locker  *locker.Locker
	options locker.Options
}

// If no lock server answers, lockctl gives up soon, after connectTries tries. The pause
// between two tries is at least connectDelay, and at most twice as long. A longer wait has
// little use: the lock server is usually the node that gets the order, so if that server is
// down, the order would fail too.
const (
	connectTries = 3
	connectDelay = time.Second
)

// takeLock waits for a lock and holds it for this process.
func (p *program) takeLock(ctx context.Context, name string, stop *interrupts) (*heldLock, error) {
	if name == "" {
		return nil, nil
	}
	// Use a unique owner name. The cluster would treat two lockctls with the same name as one owner, and
	// would report success to both.
	o := locker.Options{
		Locks: []string{name}, User: fmt.Sprintf("order-%08x@%s", rand.Uint32(), locker.FQDN()),
		Autounlock: true, HoldLimit: locker.NoLimit, NeedFence: true, KeepOnClose: true, KeyFile: p.keyFile,
		ConnectTries: connectTries, ConnectDelay: connectDelay,
		Hooks: locker.Hooks{Retry: func(delay time.Duration, err error) {
			fmt.Fprintf(p.errs, "lockctl: --lock %s: no lock server has answered yet: %v; trying again in %v s\n", name, err, delay.Round(time.Millisecond).Seconds())
		}},
	}
	h := &heldLock{}
	err := stop.do(ctx, func(ctx context.Context) (err error) {
		if o.Hosts, err = p.lockServers(ctx); err != nil {
			return err
		}
		h.options = o
		h.locker, err = locker.Acquire(ctx, o)
		switch {
		case errors.Is(err, locker.ErrNoServer):
			err = fmt.Errorf("%w: --lock %s: %w", errNoAnswer, name, err)
		case err != nil && ctx.Err() == nil:
			err = fmt.Errorf("%w: --lock %s: %w", errRefused, name, err)
		}
		return err
	})
	if err != nil {
		if h.locker != nil {
			h.release(p)
		}
		return nil, err
	}
	return h, nil
}

// lockServers says where to request the lock of --lock: at the client port of the node that gets the
// order. It returns nil if $IPCLOCKER_HOST is set, or if the node reports no client port. Package
// client then takes the servers from the environment.
func (p *program) lockServers(ctx context.Context) ([]string, error) {
	if os.Getenv("IPCLOCKER_HOST") != "" {
		return nil, nil
	}
	if o, err := p.options(); err != nil || len(o.Hosts) > 0 && p.addr == "" && p.socket == "" && os.Getenv("LOCKERD_HTTP") == "" {
		return nil, err // client.toml has chosen the cluster
	}
	return p.clientPort(ctx)
}

// clientPort returns the client port of the node that lockctl asks, or nil if it reports none.
func (p *program) clientPort(ctx context.Context) ([]string, error) {
	self, err := ask(ctx, p, (*admin.Client).Status)
	if err != nil {
		return nil, err
	}
	all, err := ask(ctx, p, (*admin.Client).Members)
	if err != nil {
		return nil, err
	}
	for _, m := range all {
		if m.Name == self.Name && m.Client != "" {
			return []string{m.Client}, nil
		}
	}
	return nil, nil
}

func (h *heldLock) fence() uint64 {
	if h == nil {
		return 0
	}
	return h.locker.Fence()
}

// handOver hands the hold over to the order. The hold then outlives this process, and ends with
// the order.
func (h *heldLock) handOver(ctx context.Context) error {
	if h == nil {
		return nil
	}
	// Repeat the request without autounlock. It has the same owner and id, so it gets the existing
	// hold, which then no longer ends with this process.
	o := h.options
	o.Autounlock, o.Try, o.Request = false, true, h.locker.Grant().ID
	ctx, cancel := context.WithTimeout(ctx, releaseTime)
	defer cancel()
	again, err := locker.Acquire(ctx, o)
	if err != nil {
		return fmt.Errorf("%w: hand the lock over to the order: %w", errNoAnswer, err)
	}
	if again.Fence() != h.locker.Fence() {
		// The old hold had ended, so the request was granted a new hold. Store the new hold in h, so that
		// the caller releases it after the thaw.
		_ = h.locker.Close()
		h.locker, h.options = again, o
		return fmt.Errorf("%w: the lock was lost", errRefused)
	}
	_, _ = again.Close(), h.locker.Close() // with KeepOnClose, Close does not end the hold
	h.locker = nil
	return nil
}

// release releases the lock if this process still holds it.
func (h *heldLock) release(p *program) {
	if h == nil || h.locker == nil {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), releaseTime)
	defer cancel()
	fence := h.locker.Fence()
	err := h.unlock(ctx)
	switch {
	case err == nil:
	case h.options.Autounlock:
		fmt.Fprintf(p.errs, "lockctl: cannot release the lock: %v; the cluster will release it when it learns of the end of this process\n", err)
	default:
		fmt.Fprintf(p.errs, "lockctl: cannot release the lock: %v; it may stay held: run %s\n", err, explain.BreakNowCommand(fence, transport.ToUTF8(h.options.Locks[0])))
	}
	_ = h.locker.Close()
	h.locker = nil
}

// unlock ends the hold, and also succeeds if the hold had ended before. For a hold without autounlock,
// unlock retries until ctx ends, because that hold would outlive lockctl.
func (h *heldLock) unlock(ctx context.Context) error {
	var failed error
	for {
		err := h.locker.Unlock(ctx)
		if err == nil || errors.Is(err, locker.ErrLost) || errors.Is(err, locker.ErrUncertain) {
			return nil
		}
		if failed == nil || ctx.Err() == nil {
			failed = err // once ctx has ended, keep the earlier error: it says more than "context deadline exceeded"
		}
		if h.options.Autounlock {
			return failed
		}
		select {
		case <-ctx.Done():
			return failed
		case <-time.After(connectDelay):
		}
	}
}
