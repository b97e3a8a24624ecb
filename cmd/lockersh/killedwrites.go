package main

import (
	"cmp"
	"context"
	"os"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/work"
	"github.com/lockerd/lockerd/internal/holding/keep"
	"github.com/lockerd/lockerd/internal/host/netfs"
	"github.com/lockerd/lockerd/internal/rules/fact"
	"github.com/lockerd/lockerd/transport"
)

// prepareFiles is refreshFiles for a hold of our own. It also notes the file systems of --files in the hold, so that
// the node syncs them if the work ends without a flush. w is nil unless the hold can get further warnings.
func (s *runState) prepareFiles(ctx context.Context, l *client.Locker, signals <-chan os.Signal, w *work.Warnings) (shared string, f *keep.Failure) {
	shared, f = s.refreshFiles(ctx, l, signals)
	if f != nil || shared == "" || s.opt.AcceptLateWrites {
		return shared, f
	}
	ctx, stop := untilSignal(ctx, signals)
	*s.files.named = fact.Writes{Kind: fact.WritesNamed, Path: shared, Mounts: s.fileMounts(ctx)}
	cmp.Or(w, new(work.Warnings)).NoteFiles(ctx, l, *s.files.named)
	interruption := stop()
	if interruption != nil {
		return "", failure(exitCancelled, interruption)
	}
	err := checkStillHeld(l)
	if err != nil {
		return "", failure(exitLost, err)
	}
	return shared, nil
}

// tellOfPinWithoutNode extends the errand that begins when the job's writes pin its hold.
func (a *attempt) tellOfPinWithoutNode(front *keep.Frontend) {
	noteMounts := front.NoteMounts
	front.NoteMounts = func(ctx context.Context) {
		a.willMu.Lock()
		writes := a.will.Terms.Writes
		a.willMu.Unlock()
		if writes.NoNode {
			a.notice("the job writes to %s, and this host has no node, so the lock %s stays held if the job is killed together with lockersh; run an agent here, or give --accept-late-writes",
				transport.Printable(writes.Path), a.shownNames())
		}
		noteMounts(ctx)
	}
}

// fileMounts returns none if a file server has stopped answering since the refresh. The node then syncs all file systems.
func (s *runState) fileMounts(ctx context.Context) []fact.Mount {
	ctx, cancel := context.WithTimeout(ctx, briefStall)
	defer cancel()
	var mounts []fact.Mount
	err := netfs.Run(ctx, func(t *netfs.Task) (err error) {
		mounts, err = s.files.Mounts(t)
		return err
	}, func(netfs.Progress) error { return nil })
	if err != nil {
		return nil
	}
	return mounts
}
