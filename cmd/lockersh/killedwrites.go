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
)

// prepareFiles is refreshFiles for a hold of our own. It also notes the file systems of --files in the hold, so that
// the node syncs them if the work ends without a flush. w is nil unless the hold can get further warnings.
func (s *runState) prepareFiles(ctx context.Context, l *client.Locker, signals <-chan os.Signal, w *work.Warnings) (shared string, f *keep.Failure) {
	shared, f = s.refreshFiles(ctx, l, signals)
	if f != nil || shared == "" || s.acceptsLateWrites() {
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

// acceptsLateWrites reports whether the lock of a killed job may move while its writes are pending. A job with
// --checkpoint accepts that only for the sake of its failover.
func (s *runState) acceptsLateWrites() bool {
	return s.locker.Lease > 0 || s.opt.AcceptLateWrites && (s.locker.Failover > 0 || !s.opt.ImpliesLateWrites)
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
