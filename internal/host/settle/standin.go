package settle

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/lockerd/lockerd/internal/host/netfs"
	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
	"github.com/lockerd/lockerd/internal/rules/fact"
)

// AwaitForNode is [Host.Await] for a process that stands in for a missing node. Such a process has come too late
// to see an outage, and a container sees no connection of its host. So it assumes that each NFS server has just had an
// outage, and needs prompt answers through the job's own mounts for [LongCalm]. It fails if it lacks one of them.
//
// begin is called when the mounts are found, with the least time that the wait will take.
func (h *Host) AwaitForNode(ctx context.Context, writes fact.Writes, begin func(least time.Duration)) error {
	lacksSource := func(m fact.Mount) bool { return m.Source == "" }
	if writes.Incomplete || len(writes.Mounts) == 0 || slices.ContainsFunc(writes.Mounts, lacksSource) {
		return errors.New("the job has not named all its file systems")
	}
	table := h.kernel.mounts()
	var onNFS []fact.Mount
	var least time.Duration
	for _, m := range writes.Mounts {
		if !isMounted(table, m) {
			return fmt.Errorf("this process lacks the job's mount of %s (device %s)", m.Source, m.Device)
		}
		isNFS := func(t procfs.Mount) bool {
			return netfs.DeviceName(t.Dev) == m.Device && strings.HasPrefix(t.Type, "nfs")
		}
		if slices.ContainsFunc(table, isNFS) {
			onNFS, least = append(onNFS, m), LongCalm
		}
	}
	begin(least)
	for calmSince := time.Now(); time.Since(calmSince) < least; {
		_ = ctxtime.Sleep(ctx, lookPause) // the calls look at ctx
		for _, m := range onNFS {
			asked := time.Now()
			err := call(ctx, h.asks, m.Device)
			switch {
			case ctx.Err() != nil:
				return context.Cause(ctx)
			case errors.Is(err, netfs.ErrNoAnswer), time.Since(asked) > patience:
				calmSince = time.Now()
			case err != nil:
				return err
			}
		}
	}
	return h.Await(ctx, writes, func(Wait) {})
}
