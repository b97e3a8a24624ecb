package locker

import (
	"context"
	"fmt"

	"github.com/lockerd/lockerd/transport"
)

// ReportOutput stores in the cluster's history where a run writes its output, and at its end the last of
// that output. lockctl logs shows both to the run's user. Call it before [Locker.Finish]. It also
// works after the hold was lost. The error is ErrUnsupported at a server of IPC::Locker.
func (l *Locker) ReportOutput(ctx context.Context, o transport.Output) error {
	h := l.current.Load()
	switch {
	case h == nil:
		return ErrLost
	case h.proto == 1:
		return fmt.Errorf("%w: %v is a server of IPC::Locker, which keeps no output", ErrUnsupported, h.at)
	}
	q := l.newRequest(transport.VerbOutput)
	q.Output, q.Login = o, l.opts.login()
	return h.amend(ctx, q)
}
