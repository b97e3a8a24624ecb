package main

import (
	"context"
	"fmt"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/settings/explain"
)

// nameIntruder tells the log of a restored job whether another job has had its lock since it was saved.
func (a *attempt) nameIntruder(ctx context.Context) error {
	why, err := a.lock.Why(ctx, a.batch.Lock)
	if err != nil {
		return err
	}
	for _, h := range why.Holders {
		if h.Fence != a.lock.Fence() || h.Intruder == "" {
			continue
		}
		line := fmt.Sprintf("lockersh: %s: another job, %s, has had the lock since this one was saved; check the result if both use the same files",
			explain.Name(why.Lock), explain.Name(h.Intruder))
		a.intrusion.Store(&line)
		fmt.Fprintln(a.jobLogOutlet(), line)
	}
	return nil
}

// repeatIntrusion is for the job's end. A job that repeats work may have overwritten the line, unless the log only appends.
func (a *attempt) repeatIntrusion() {
	line, log := a.intrusion.Load(), a.jobLogOutlet()
	if line == nil || !a.reports.Repeats() {
		return
	}
	flags, err := unix.FcntlInt(uintptr(log.fd), unix.F_GETFL, 0)
	if err != nil || flags&unix.O_APPEND == 0 {
		fmt.Fprintln(log, *line)
	}
}

// jobLogOutlet leads to the file that also has the runner's messages.
func (a *attempt) jobLogOutlet() outlet {
	if a.job.Output == nil {
		return stderr
	}
	return outlet{int(a.job.Output.Fd())}
}
