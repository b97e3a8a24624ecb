package takeover

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/exitcode"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/jobfiles"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/work"
	"github.com/lockerd/lockerd/internal/holding/holder"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/host/netfs"
	"github.com/lockerd/lockerd/internal/rules/birth"
	"github.com/lockerd/lockerd/internal/rules/fact"
	"github.com/lockerd/lockerd/internal/settings/explain"
	"github.com/lockerd/lockerd/pidprobe"
	"github.com/lockerd/lockerd/transport"
)

// This file releases the locks of nested lockersh calls that were killed together with the job, on a host without a node.

// ReleaseKilledParts releases the holds of inner calls with --files that have been killed together with the job j.
// On a host without a node, nobody else has seen their end, and their pins would last for good.
// It is a background task that acts just before the release. If it fails, lockctl why names the hold and the remedy.
func (w *State) ReleaseKilledParts(working context.Context, l *locker.Locker, j *work.Job) {
	<-working.Done()
	ended := j.EndedShepherds()
	if len(ended) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), holder.ReleaseTime/2)
	defer cancel()
	table, _ := l.HostTable(ctx)
	for _, h := range table.Holds {
		wasInJob := slices.Contains(ended, int(h.PID)) && birth.Parse(h.Birth).In(pidprobe.Here())
		var files netfs.Files
		path := explain.Facts(api.Hold(h)).PinPath()
		if path == fact.UnknownPath {
			continue
		}
		if path != "" {
			files.Paths = []string{transport.FromUTF8(path)}
			files.Neighbours = netfs.NeighboursFromNow() // nobody would hear of an error that this flush uses up
		}
		onlyPinKeepsIt := h.Pinned && !h.RebootFrees && h.KeptFor != api.KeptForOutside
		concernsUs := files.Paths != nil || h.Under != 0 // any other pin may stand for work outside the job
		if wasInJob && onlyPinKeepsIt && concernsUs {
			w.flushAndRelease(h, files)
		}
	}
}

// flushAndRelease leaves the hold as it is if the file server hangs.
func (w *State) flushAndRelease(h locker.HoldInfo, files netfs.Files) {
	err := netfs.Run(context.Background(), files.Flush, func(p netfs.Progress) error {
		if time.Since(p.Since) >= holder.ReleaseTime {
			return jobfiles.ServerHangs(p.Path)
		}
		return nil
	})
	if errors.As(err, new(jobfiles.ServerHangs)) { // a refused write is no longer pending
		return
	}
	o := w.Options()
	o.Locks, o.All, o.User, o.HoldLimit = h.Locks, len(h.Locks) > 1, h.Owner, locker.NoLimit
	inner, err := locker.Adopt(o, locker.Grant{Locks: h.Locks, Fence: h.Fence, Since: locker.Clock()})
	if err != nil {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), holder.ReleaseTime)
	defer cancel()
	_ = inner.Finish(ctx, exitcode.Lost)
}
