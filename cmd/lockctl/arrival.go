package main

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/lockerd/lockerd/client/admin"
	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/internal/batch"
	"github.com/lockerd/lockerd/internal/ctxtime"
)

// restoreWait is how long a drain waits for a host that restores a job.
const restoreWait = 30 * time.Minute

// arrival is a job that a drain has saved.
type arrival struct {
	from  api.Hold
	run   api.Record // of that hold
	since time.Time
}

// awaitArrivals waits until the host is empty, and the fate of each saved job is known.
func (d *departures) awaitArrivals(ctx context.Context, drain api.Pause) error {
	err := d.awaitHolds(ctx, drain, d.updateArrivals)
	for err == nil && len(d.arrivals)+len(d.saving) > 0 {
		_ = ctxtime.Sleep(ctx, waitEvery) // the update fails if ctx has ended
		err = d.updateArrivals(ctx)
	}
	if err == nil && d.stranded > 0 {
		return fmt.Errorf("%w: %d of the saved jobs did not continue; read their logs before you change this host, which may be the only one that can restore them",
			errRefused, d.stranded)
	}
	return err
}

func (d *departures) updateArrivals(ctx context.Context) error {
	err := d.update(ctx)
	if err != nil || len(d.saving) > 0 { // a saved job may wait for the slots of these jobs
		return err
	}
	var open []*arrival
	for _, a := range d.arrivals {
		// The table comes first, so that the history has each hold that it no longer shows.
		var page api.History
		t, err := ask(ctx, d.program, with((*admin.Client).Locks, admin.LockQuery{Lock: a.lock()}))
		if err == nil {
			page, err = ask(ctx, d.program, with((*admin.Client).History, admin.HistoryQuery{Lock: a.lock(), Since: time.UnixMilli(a.run.Began)}))
		}
		if err != nil {
			return fmt.Errorf("the jobs were saved, but it is unknown whether they have continued: %w", err)
		}
		text, failed := a.fate(t, page.Records, time.Since(a.since))
		if text == "" {
			open = append(open, a)
			continue
		}
		if failed {
			d.stranded++
		}
		a.from.Warning = ""
		d.name(a.from, text)
	}
	d.arrivals = open
	return nil
}

// lock returns the whole lock, which names the job.
func (a *arrival) lock() string {
	i := slices.Index(a.from.Modes, "exclusive")
	if i < 0 || i >= len(a.from.Locks) {
		return a.from.Lock
	}
	return a.from.Locks[i]
}

// refusals are the statuses of a lockersh that has got the lock, and cannot restore the job.
var refusals = []int{batch.ExitUnavailable, batch.ExitInternal, batch.ExitOS}

// fate judges by the table and the history of the job's lock. The text is empty while the fate is open.
func (a *arrival) fate(t api.Locks, history []api.Record, waited time.Duration) (text string, failed bool) {
	var failure string
	var reports, mayPass, grantedSince bool
	for _, r := range slices.Backward(history) {
		switch {
		case r.Fence == a.run.Fence && r.MovedTo != "": // an older server sets only this
			return "Has continued on " + plain(r.MovedTo), false
		case r.Fence == a.run.Fence:
			reports = r.Moved
		case r.Kind != api.RecordHold, r.Fence < a.run.Fence:
		case r.Continues:
			return "Has continued on " + plain(r.Host), false
		case r.Command != a.run.Command:
		case r.Ended == 0:
			grantedSince = !slices.ContainsFunc(t.Holds, func(h api.Hold) bool { return h.Fence == r.Fence })
		case r.NotRun:
			failure, mayPass = "Is saved, but "+plain(r.Host)+" cannot restore it now", true
		case r.Status == nil && r.Failed:
			failure = "Was saved, but its next run has ended without a status on " + plain(r.Host)
		case r.Status != nil && slices.Contains(refusals, *r.Status):
			failure = fmt.Sprintf("Is saved, but %s has refused it with status %d", plain(r.Host), *r.Status)
		}
	}
	holder := slices.IndexFunc(t.Holds, func(h api.Hold) bool { return h.Movable && h.Program == a.from.Program })
	waiter := slices.IndexFunc(t.Waiters, func(w api.Waiter) bool { return !w.Away && w.Program == a.from.Program })
	switch {
	case holder >= 0:
		return fateUnder(t.Holds[holder], reports || failure != "", waited)
	case grantedSince && waited < restoreWait, mayPass && waited < longWait:
		return "", false
	case failure != "":
		return failure, true
	case waiter >= 0:
		return "Is saved, and waits for its turn on " + plain(t.Waiters[waiter].Host), false
	}
	return "Is saved, and no other host waits for it", false
}

// fateUnder is for a job that has its next hold. Before format 9, no holder reports its restore.
func fateUnder(h api.Hold, reports bool, waited time.Duration) (text string, failed bool) {
	host := plain(h.Host)
	switch {
	case h.Continues:
		return "Has continued on " + host, false
	case h.Anew, h.Checkpoint != 0, reports && isUnsaved(h):
		return "Was saved, but has started from the beginning on " + host, true
	case h.Overdue, waited > restoreWait:
		return "Was saved, but " + host + " has not reported its restore", true
	case !reports && waited > longWait:
		return "Has its lock on " + host + ", and only its log there tells whether it has continued", false
	}
	return "", false
}
