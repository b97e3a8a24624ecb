package locker

import (
	"context"

	"github.com/lockerd/lockerd/internal/rules/warning"
	"github.com/lockerd/lockerd/transport"
)

// WarningKind tells programs what a warning is about.
type WarningKind string

// The kinds of warnings.
const (
	WarningOther   WarningKind = warning.Other   // somebody should look at the job
	WarningUnsaved WarningKind = warning.Unsaved // its latest checkpoint has failed, so a drain costs work
	WarningCaveat  WarningKind = warning.Caveat  // the job is healthy, so lockctl jobs ignores the warning
)

// Warn tells people what is wrong with a job that runs on, for example that it cannot save its state.
// lockctl why shows the text to all who may see the lock. For a run, lockctl jobs does too, and its --check fails.
// The warning lasts until the next call or the end of the hold, and an empty text removes it. Warn cuts
// the text to 512 bytes. The errors are those of [Locker.Move].
func (l *Locker) Warn(ctx context.Context, text string) error {
	return l.WarnOf(ctx, WarningOther, text)
}

// WarnOf is [Locker.Warn] with a kind.
func (l *Locker) WarnOf(ctx context.Context, kind WarningKind, text string) error {
	return l.sendWarning(ctx, l.warningRequest(kind, text))
}

func (l *Locker) warningRequest(kind WarningKind, text string) transport.Request {
	q := l.newRequest(transport.VerbKeptBy)
	q.Processes, q.Warning = oneLine(text, ' ', transport.MaxProcesses), uint64(Clock().Microseconds())
	q.WarningKind = oneLine(string(kind), '?', warning.MaxKind)
	return q
}

func (l *Locker) sendWarning(ctx context.Context, q transport.Request) error {
	h, err := l.liveHold("keeps no warnings")
	if err != nil {
		return err
	}
	return h.amend(ctx, q)
}
