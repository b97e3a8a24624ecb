package locker

import (
	"context"
	"fmt"

	"github.com/lockerd/lockerd/internal/rules/fact"
	"github.com/lockerd/lockerd/transport"
)

type (
	// KeptKind tells programs what keeps a hold: "leftovers", "cut_short", "intended" or "writes".
	KeptKind = fact.Kept
	// PinKind tells programs what pins a hold: "process" or "writes".
	PinKind = fact.Pin
	// Writes describes a job's writes to network file systems. Its Kind is "named" if Mounts has all file systems
	// that the lock protects, "seen" if there may be others, and "risked" if the lock need not wait for the writes.
	Writes = fact.Writes
	// Mount names a file system by its Device (MAJOR:MINOR) and its Source, as in proc_pid_mountinfo(5).
	Mount = fact.Mount
)

// KeptFor is [Locker.KeptBy] with a kind.
func (l *Locker) KeptFor(ctx context.Context, kind KeptKind, text string) error {
	return l.KeptAfter(ctx, transport.Exit{}, kind, text)
}

// KeptAfter is [Locker.KeptFor] for left work, and also says how the command has ended. With Options.Once, the calls
// that wait for the run's result then end with that status.
func (l *Locker) KeptAfter(ctx context.Context, exit transport.Exit, kind KeptKind, text string) error {
	h, err := l.liveHold("knows only one process of a hold")
	if err != nil {
		return err
	}
	q := l.newRequest(transport.VerbKeptBy)
	q.Processes, q.Exit = oneLine(text, '?', transport.MaxProcesses), exit
	if kind == fact.KeptKilled { // a node of format 16 would take that word for harmless leftovers
		kind, q.Killed = fact.KeptCutShort, true
	}
	q.Facts = &fact.Facts{Kept: KeptKind(oneLine(string(kind), '?', fact.MaxKind))}
	return h.amend(ctx, q)
}

// NoteWrites tells the cluster where the job writes. If the job is killed, its lock then moves only after the node of
// its host has synced these file systems. Each call adds to the earlier ones.
//
// Unless text is empty, NoteWrites also sets the hold's warning, as [Locker.WarnOf] does.
func (l *Locker) NoteWrites(ctx context.Context, w Writes, kind WarningKind, text string) error {
	stated := Writes{Kind: w.Kind, Path: oneLine(w.Path, '?', fact.MaxPath), Incomplete: w.Incomplete}
	for _, m := range w.Mounts {
		stated.Mounts = append(stated.Mounts, fact.NewMount(m.Device, m.Source))
	}
	stated = Writes{}.With(stated)
	err := stated.Check()
	if err != nil {
		return fmt.Errorf("%w: %w", ErrRefused, err)
	}
	q := l.warningRequest(kind, text)
	q.Facts = &fact.Facts{Writes: stated}
	if text == "" {
		q.Warning = 1 // the lowest turn replaces no warning
	}
	return l.sendWarning(ctx, q)
}

// ConfirmWrites ends the hold h of a job that was killed on this host, which has no node. Call it only if h has
// Writes.Gone, and you have since waited until the file servers have all writes to its mounts. The error is [ErrLost] if
// the hold has ended or its holder has returned, and [ErrRefused] if it belongs to another user or host.
func (l *Locker) ConfirmWrites(ctx context.Context, h HoldInfo) error {
	if h.Writes == nil || h.Writes.Gone == 0 {
		return fmt.Errorf("%w: the job of this hold is not known to have ended", ErrRefused)
	}
	q := l.newRequest(transport.VerbKeptBy)
	q.Login, q.Synced = l.opts.login(), &transport.Synced{Gone: h.Writes.Gone, Boot: l.boot}
	return (&hold{Grant: Grant{Locks: q.Locks, Fence: h.Fence}, l: l}).amend(ctx, q)
}
