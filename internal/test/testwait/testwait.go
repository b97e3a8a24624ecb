// Package testwait lets tests wait for a condition. The parameter what of its functions names the
// condition for the error message.
//
// Invariant: a condition runs on the caller's goroutine. So it may end the test, it sees the caller's
// namespaces, and in a bubble of testing/synctest all times are virtual.
package testwait

import (
	"context"
	"errors"
	"fmt"
	"time"
)

// T is a part of testing.TB. lockbench and jx use this package, and should not link package testing.
type T interface {
	Helper()
	Fatal(args ...any)
}

// Until fails the test unless ok returns true within a minute. The failure includes the results of show.
func Until(t T, what string, ok func() bool, show ...func() string) {
	t.Helper()
	Usual.Until(t, what, ok, show...)
}

// Within fails the test unless check returns nil within the limit. It suits checks that ask another
// process, and reports their last error.
func Within(t T, limit time.Duration, what string, check func() error) {
	t.Helper()
	err := Pace{Limit: limit, Every: 10 * time.Millisecond}.poll(what, check)
	if err != nil {
		t.Fatal(err)
	}
}

// Pace says how long to wait, and how long to sleep between two checks.
type Pace struct{ Limit, Every time.Duration }

// Usual is the pace of [Until].
var Usual = Pace{Limit: time.Minute, Every: time.Millisecond}

// Until is like the function [Until], at this pace.
func (p Pace) Until(t T, what string, ok func() bool, show ...func() string) {
	t.Helper()
	err := p.Wait(what, ok)
	if err == nil {
		return
	}
	for _, s := range show {
		err = fmt.Errorf("%w\n%s", err, s())
	}
	t.Fatal(err)
}

var errNotYet = errors.New("it has not happened")

// Wait is like [Pace.Until], but returns the failure.
func (p Pace) Wait(what string, ok func() bool) error {
	return p.poll(what, func() error {
		if ok() {
			return nil
		}
		return errNotYet
	})
}

func (p Pace) poll(what string, check func() error) error {
	ctx, cancel := context.WithTimeoutCause(context.Background(), p.Limit, fmt.Errorf("timeout after %v", p.Limit))
	defer cancel()
	err := Poll(ctx, p.Every, what, check)
	if err == nil {
		return nil
	}
	last := check() // a busy machine may have stopped this process until after the limit
	if last == nil {
		return nil
	}
	return err
}

// Poll calls check until it returns nil. If ctx ends first, the error contains the last error of check.
func Poll(ctx context.Context, every time.Duration, what string, check func() error) error {
	for {
		err := check()
		if err == nil {
			return nil
		}
		select {
		case <-time.After(every):
		case <-ctx.Done():
			return fmt.Errorf("wait for %s: %w: %w", what, context.Cause(ctx), err)
		}
	}
}
