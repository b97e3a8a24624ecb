package freezer

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"syscall"
)

// Signals are the signals that make [FreezeThaw] thaw.
var Signals = []os.Signal{
	syscall.SIGHUP, syscall.SIGINT, syscall.SIGTERM, syscall.SIGPIPE,
	syscall.SIGALRM, syscall.SIGUSR1, syscall.SIGUSR2,
}

// Interrupt is the error of [FreezeThaw] when a signal has ended the freeze.
type Interrupt struct{ Signal os.Signal }

func (e *Interrupt) Error() string { return fmt.Sprintf("thawed because of a signal: %v", e.Signal) }

// FreezeThaw calls f while everything that the order names is frozen. When f returns, panics
// or calls runtime.Goexit, FreezeThaw thaws everything before it ends. A panic continues after
// the thaw.
//
// Everything is thawed at once when one of [Signals] arrives, at the order's deadline, or when
// ctx ends. f keeps running. The error is then an [Interrupt], [ErrDeadline] or the error of
// ctx, joined with the error of f. FreezeThaw catches the first signal that arrives between
// the call and the end of the thaw. A second signal has its usual effect. Signals that the
// program ignores stay ignored.
//
// f should do little. For example, if it writes to a terminal and the process that reads the
// terminal is frozen, f blocks until the deadline.
func FreezeThaw(ctx context.Context, o Order, f func() error) (err error) {
	signals := make(chan os.Signal, 1)
	for _, s := range Signals {
		if !signal.Ignored(s) {
			signal.Notify(signals, s)
		}
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	over, watched := make(chan struct{}), make(chan struct{})
	var caught *Interrupt // read it only after watched is closed
	go func() {
		defer close(watched)
		select {
		case s := <-signals:
			signal.Stop(signals)
			caught = &Interrupt{s}
			cancel(caught)
		case <-over:
		}
	}()
	defer func() {
		signal.Stop(signals) // after Stop returns, the channel receives no more signals
		close(over)
		<-watched
		if caught == nil { // the goroutine may have chosen <-over although a signal was in the channel
			select {
			case s := <-signals:
				caught = &Interrupt{s}
			default:
			}
		}
		if caught != nil && !errors.Is(err, caught) { // for example, it arrived during the thaw
			err = errors.Join(err, caught)
		}
	}()

	if err := o.Validate(); err != nil { // before Start: if Freeze refused the order, the guard would keep running
		return err
	}
	g, err := Start(ctx, "")
	if err != nil {
		return err
	}
	if _, err := g.Freeze(ctx, o); err != nil {
		return err
	}
	stop := context.AfterFunc(ctx, func() { _ = g.Thaw() })
	defer func() { // no recover here, so a panic continues after the thaw
		cancelled := !stop()
		terr := g.Thaw()
		if cancelled {
			terr = errors.Join(context.Cause(ctx), terr)
		}
		err = errors.Join(err, terr)
	}()
	return f()
}
