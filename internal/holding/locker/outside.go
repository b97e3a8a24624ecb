package locker

import (
	"context"
	"fmt"

	"github.com/lockerd/lockerd/transport"
)

// NoteOutside tells the cluster of work that would outlive the holder's process, such as a container.
// Until a call with an empty text, the end of that process does not free the lock, and the lock does not
// fail over after that end. A release, a break, a lease, a time limit and a reboot still end the hold.
// Users see the text in [Locker.Why]. It is cut to 512 bytes.
//
// Any process of the holder's host may call NoteOutside. Pass the holder's options, with its User, and
// the fence of the hold. A node that cannot prove the caller's user may refuse an empty text, unless
// Options.Request is the ID of the [Grant]. The other errors are those of [Locker.Move].
func NoteOutside(ctx context.Context, o Options, fence uint64, text string) error {
	if fence == 0 {
		return fmt.Errorf("%w: a note of outside work needs a hold with a fence", ErrUnsupported)
	}
	l, err := New(o)
	if err != nil {
		return err
	}
	q := l.newRequest(transport.VerbKeptBy)
	q.Processes, q.Outside = oneLine(text, '?', transport.MaxProcesses), uint64(Clock().Microseconds())
	return (&hold{Grant: Grant{Locks: q.Locks, Fence: fence, ID: o.Request}, l: l}).amend(ctx, q)
}
