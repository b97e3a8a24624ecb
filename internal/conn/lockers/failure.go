package lockers

import (
	"context"
	"time"
)

// A Failure is the cause of a context that ends a call of Lock. The withdrawal of the request then carries the
// failure, so the cluster knows of it even if the process dies at once.
type Failure struct {
	Err error

	// Status is the exit status of the call. 0 says that the result is not known yet. The call then counts as a
	// lost waiter until [ComeBack].
	Status uint8
	Reason string // one line
}

func (f *Failure) Error() string { return f.Err.Error() }
func (f *Failure) Unwrap() error { return f.Err }

// Package client sets these functions.
var (
	// NoteAway lets the locker's call count as a lost waiter. Use it before the call gives a grant back: the cluster
	// cannot see the death of a call that has no request.
	NoteAway func(ctx context.Context, locker any, reason string)

	// ComeBack takes back NoteAway, and a [Failure] without a status. After the end of ctx, it goes on in the background.
	ComeBack func(ctx context.Context, locker any)

	// RelinquishWith is Locker.Relinquish that also reports the exit status of the work.
	RelinquishWith func(ctx context.Context, locker any, status uint8) error

	// SetSecret gives the options, a *client.Options, the secret that proves their holds: see transport.Extras.
	SetSecret func(options any, secret [16]byte)

	// SetWithin names the hold of the job to which the options, a *client.Options, belong: see transport.Extras.
	SetWithin func(options any, fence uint64)

	// BeginTry makes the locker's questions a part of a try. They use the returned context, and the next Lock with
	// the options, a *client.Options, has only the time that is left at the call of end. The deadline is zero if the
	// try has none.
	BeginTry func(ctx context.Context, options, locker any) (_ context.Context, deadline time.Time, end func())
)
