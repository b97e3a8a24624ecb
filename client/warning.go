package client

import (
	"context"

	"github.com/lockerd/lockerd/transport"
)

// Warn tells people what is wrong with a job that runs on, for example that it cannot save its state.
// lockctl why shows the text to all who may see the lock. For a run, lockctl jobs does too, and its --check fails.
// The warning lasts until the next call or the end of the hold, and an empty text removes it. Warn cuts
// the text to 512 bytes. The errors are those of [Locker.Move].
func (l *Locker) Warn(ctx context.Context, text string) error {
	h, err := l.liveHold("keeps no warnings")
	if err != nil {
		return err
	}
	q := l.newRequest(transport.VerbKeptBy)
	q.Processes, q.Warning = oneLine(text, ' ', transport.MaxProcesses), uint64(Clock().Microseconds())
	return h.amendWith(ctx, transport.FeatureWarning, q)
}
