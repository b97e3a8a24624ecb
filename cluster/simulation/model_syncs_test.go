package simulation

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/host/netfs"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
	"github.com/lockerd/lockerd/internal/rules/fact"
	"github.com/lockerd/lockerd/internal/settings/explain"
)

// This file has the syncs that follow the kill of a writer, and the notes that ask for them.

// device is one of the two network file systems of each host.
func (j *fateJob) device() string { return fmt.Sprint("0:", 50+j.plan.dice/3%2) }

// noteWrites tells the cluster where the job writes. A few jobs cannot find out their mount.
func (h *fateHandle) noteWrites(ctx context.Context, l *locker.Locker, kind fact.WritesKind) {
	j, writes := h.job, fact.Writes{Kind: kind, Path: fateFile}
	if j.plan.dice%7 > 0 {
		writes.Mounts = []fact.Mount{fact.NewMount(j.device(), "filer:/data")}
	}
	warning, text := locker.WarningCaveat, fact.FilesText(writes)
	switch kind {
	case fact.WritesRisked:
		text = explain.LateWrites(fateFile)
	case fact.WritesSeen:
		warning, text = "", ""
	}
	for ; ctx.Err() == nil; _ = ctxtime.Sleep(ctx, time.Second) {
		err := l.NoteWrites(ctx, writes, warning, text)
		if err == nil && writes.KeepLock() {
			h.process.do(func() { j.work.writes.noted = true })
		}
		if !errors.Is(err, locker.ErrNoServer) {
			return
		}
	}
}

// sync waits for the writes to one device, like syncfs(2), or to all of them, like sync(2).
func (k *fateKernel) sync(ctx context.Context, device string) (err error) {
	host, goal := k.host, "call sync-of-device"
	if device == netfs.AllDevices {
		goal = "call sync-of-all"
	}
	covers := func(j *fateJob) bool { return j.host == host && (device == netfs.AllDevices || device == j.device()) }
	var killed []*fateJob
	host.locked(func() {
		for _, h := range host.holds {
			if p := host.processOf(h.Process); h.stands() && p != nil && p.kernel == k && p.dead && covers(h.job) {
				killed = append(killed, h.job)
			}
		}
		switch {
		case host.syncsFail > 0:
			err, goal = syscall.EAGAIN, goal+"-fails"
		case host.mountsAreClosed > 0 && device != netfs.AllDevices:
			err, goal = syscall.EACCES, goal+"-fails"
		}
		host.reached[goal] = true
	})
	if err != nil {
		return err
	}
	isPending := func(j *fateJob) bool { return covers(j) && j.work.writes.pending }
	for done := false; ctx.Err() == nil; _ = ctxtime.Sleep(ctx, tick) {
		host.locked(func() {
			done = !slices.ContainsFunc(host.allJobs, isPending)
			for _, j := range killed {
				j.work.writes.synced = j.work.writes.synced || done
			}
		})
		if done {
			return nil
		}
	}
	return ctx.Err()
}

func isNotedWriter(j *fateJob) bool { return j.work.writes.noted && j.holds() }

// exhaustMemory kills a job, and leaves no room for the process that would sync.
func (b blow) exhaustMemory() {
	b.trouble("its syncs fail", &b.host.syncsFail)
	b.job.kill()
}
