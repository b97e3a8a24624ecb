package freezer

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"
)

// Why a freeze has ended: see [Prepared.Cause].
const (
	CauseAsked    = "asked"    // by Thaw, or by Close of the Executor
	CauseDeadline = "deadline" // the timeout has passed
	CauseQuorum   = "quorum"   // the lease has run out; lockerd renews it only while a Raft leader answers
	CauseGuard    = "guard"    // the guard was killed, or received SIGTERM
	CauseLocal    = "local"    // another program on this host, such as thawfs, has thawed some or all targets
	CauseFailed   = "failed"   // Freeze has failed, or the guard could not thaw
)

// Prepared is an order that is ready to freeze, is frozen, or was thawed. Its methods may be
// called from any goroutine.
type Prepared struct {
	executor  *Executor
	number    uint64
	order     Order
	guard     *Guard
	companion *companion // nil without hooks

	asked atomic.Bool // Thaw was called
	done  chan struct{}
	over  chan struct{} // closed after done, when the hooks have run with "thaw"
	err   error         // err and cause are set before done is closed
	cause string        // one of the Cause constants
}

// Freeze carries out the freeze. The returned text says briefly what is frozen, and which
// processes did not stop. After an error nothing is frozen, unless the error is also
// [ErrNotThawed]. The errors are those of [Guard.Freeze].
func (p *Prepared) Freeze(ctx context.Context) (text string, err error) {
	r, err := p.guard.Freeze(ctx, p.order)
	if err != nil {
		return "", err
	}
	p.executor.warn(p.number, r.Warnings)
	text = r.String()
	if running := r.StillRunning(); running != "" {
		text += "; still running: " + running
	}
	return text, nil
}

// Renew restarts the lease. It returns at once, and may be called at any time.
func (p *Prepared) Renew() { p.guard.Renew() }

// Thaw thaws, and waits for it. An error means that something may still be frozen: the guard
// could not thaw it ([ErrNotThawed]), or the guard was killed and recovery has failed so far
// ([ErrGuardLost]). The Executor keeps trying to thaw until Done is closed. Once Done is closed,
// Thaw can fail only with ErrNotThawed. Once everything is thawed, Thaw returns nil, even if the
// guard was killed.
func (p *Prepared) Thaw() error { return p.thaw(thawPatience) }

func (p *Prepared) thaw(patience time.Duration) error {
	p.asked.Store(true)
	err := p.guard.thaw(patience)
	if isThawed(err) {
		<-p.done
	}
	select {
	case <-p.done:
		if errors.Is(p.err, ErrNotThawed) {
			return p.err
		}
		return nil
	default:
		return err
	}
}

// Done is closed when everything is thawed, for any reason, or when the Executor was closed.
// If the Executor could not thaw something, the next call of [Start] or [Recover] tries again.
func (p *Prepared) Done() <-chan struct{} { return p.done }

// Err returns why the freeze has ended. It is nil before Done is closed, and if Thaw ended the
// freeze. Otherwise it is [ErrDeadline], [ErrLease], [ErrGuardLost], [ErrThawed], [ErrBroken],
// or the reason why something could not be frozen or thawed.
func (p *Prepared) Err() error {
	select {
	case <-p.done:
		return p.err
	default:
		return nil
	}
}

// Cause returns why the freeze has ended, as one of the Cause constants. It is empty before
// Done is closed.
func (p *Prepared) Cause() string {
	select {
	case <-p.done:
		return p.cause
	default:
		return ""
	}
}

// awaitEnd waits for the thaw, and for the hooks after it. If something is still frozen when
// the Executor is closed, the companion goes on alone.
func (p *Prepared) awaitEnd() {
	select {
	case <-p.guard.Done():
		p.err = p.guard.err
	case <-p.executor.givenUp.Done():
		p.guard.abandon()
		p.err = fmt.Errorf("%w yet: its guard has not ended", ErrNotThawed)
	}
	thawed := isThawed(p.err) || p.thawFromJournal()
	if !thawed && !errors.Is(p.err, ErrNotThawed) {
		p.err = fmt.Errorf("%w: %w", ErrNotThawed, p.err)
	}
	switch asked := p.asked.Load(); {
	case errors.Is(p.err, ErrNotThawed):
		p.cause = CauseFailed
	case errors.Is(p.err, ErrDeadline):
		p.cause = CauseDeadline
	case errors.Is(p.err, ErrLease):
		p.cause = CauseQuorum
	case errors.Is(p.err, ErrBroken):
		p.cause = CauseLocal
	case p.err == nil && asked:
		p.cause = CauseAsked
	case p.err == nil:
		p.err, p.cause = ErrThawed, CauseLocal
	case errors.Is(p.err, ErrThawed) && asked: // Thaw was called before Freeze
		p.err, p.cause = nil, CauseAsked
	case errors.Is(p.err, ErrGuardLost), errors.Is(p.err, ErrThawed):
		p.cause = CauseGuard
	default:
		p.cause = CauseFailed
	}
	close(p.done)
	if p.companion != nil && thawed {
		p.companion.awaitThawHooks(p.executor.closing)
	}
	p.unregister()
}

// String describes the order in error messages.
func (p *Prepared) String() string {
	return fmt.Sprintf("order %d (%s)", p.number, joinFirst(p.order.Targets, Target.String, ", "))
}

// thawFromJournal thaws what the guard's journal lists. It tries again until the journal is
// removed, or until the Executor is closed. It reports whether everything of this order is thawed.
// It does not wait for the journals of other freezes. If it did, a stuck thaw of another freeze
// would delay this order's "thaw" hooks, and the applications that they resume would stay paused.
func (p *Prepared) thawFromJournal() (thawed bool) {
	x := p.executor
	for {
		_, err := Recover(x.config.Dir)
		if thawed = !hasJournal(x.config.Dir, p.guard.id); !thawed || err != nil {
			x.config.Log("something is still frozen", "order", p.number, "error", errors.Join(p.err, err))
		}
		if thawed {
			return true
		}
		select {
		case <-x.closing.Done():
			return false
		case <-time.After(watchPause):
		}
	}
}

// unregister removes the order from the executor.
func (p *Prepared) unregister() {
	x := p.executor
	x.mu.Lock()
	delete(x.orders, p)
	x.mu.Unlock()
	close(p.over)
	x.work.Done()
}

// isThawed reports whether the final error of a guard means that everything is thawed.
func isThawed(err error) bool {
	// ErrGuardLost itself, not wrapped, means that another process has thawed everything in place
	// of the guard. If that thaw has failed, the error wraps both ErrGuardLost and the reason.
	return err == ErrGuardLost || !errors.Is(err, ErrGuardLost) && !errors.Is(err, ErrNotThawed)
}
