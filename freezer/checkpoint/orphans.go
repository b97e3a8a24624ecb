package checkpoint

import (
	"context"
	"fmt"
	"maps"
	"os"
	"slices"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
)

// An orphan is a process of the job whose parent has ended. It no longer descends from the eldest process, so
// CRIU would leave it out. See Order.Whole.
//
// A checkpoint by lockersh waits 2 s for an orphan to end, and then fails and names it. For a job of lockersh, lockctl
// checkpoint with --suspend or --kill fails too, and the job keeps running. Without these options, it either fails, or
// names the processes that the file lacks.
const (
	orphanTime     = 2 * time.Second // how long a checkpoint waits for the end of the orphans
	orphanInterval = 100 * time.Millisecond
)

// awaitOrphans returns an error unless the job soon has no orphans.
func (o *Order) awaitOrphans(ctx context.Context) error {
	for until := time.Now().Add(orphanTime); ctx.Err() == nil; {
		err := o.checkOrphans(nil)
		if err == nil || time.Now().After(until) {
			return err
		}
		_ = ctxtime.Sleep(ctx, orphanInterval) // the loop's condition looks at ctx
	}
	return context.Cause(ctx)
}

// checkOrphans returns an error that names the job's orphans. dump is nil before CRIU has started.
func (o *Order) checkOrphans(dump *criuProcess) error {
	if !o.Whole {
		return nil
	}
	all, err := readTable()
	if err != nil {
		return err
	}
	var names []string
	for _, pid := range slices.Sorted(maps.Keys(all)) {
		if !all[pid].lives() || !all.descends(pid, os.Getpid()) {
			continue
		}
		ofCRIU := dump != nil && (all.descends(pid, dump.cmd.Process.Pid) || all[pid].session == dump.cmd.Process.Pid)
		aboveJob := pid == os.Getpid() || all.descends(o.Target.id, pid)
		if !ofCRIU && !aboveJob && !all.descends(pid, o.Target.id) {
			names = append(names, fmt.Sprintf("%q (%d)", procfs.Of(pid).Name(), pid))
		}
	}
	if len(names) == 0 {
		return nil
	}
	return fail(Env, syscall.ECHILD, "checkpoint %v: the job has processes whose parent has ended, and these cannot be saved: %s; let it start its workers with & and wait for them", o.Target, shortList(names))
}
