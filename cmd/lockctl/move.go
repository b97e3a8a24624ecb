package main

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/lockerd/lockerd/client/admin"
	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
	"github.com/lockerd/lockerd/internal/rules/warning"
	"github.com/lockerd/lockerd/internal/settings/explain"
)

// departures follows the jobs of a drained host until their last checkpoints have succeeded or failed.
type departures struct {
	*program
	asked    time.Time  // when the command began
	saving   []api.Hold // as they were last seen
	arrivals []*arrival // the saved jobs whose fate is open
	stranded int        // how many jobs have failed to continue, or have an unknown fate
}

// moveJobs asks the jobs of a drained host to give way, and names those that lose work. With wait, it also
// names those that stay, waits for the end of all, and tells what has become of the saved ones.
func (p *program) moveJobs(ctx context.Context, drain api.Pause, wait bool) error {
	d := &departures{program: p, asked: time.Now()}
	t, err := ask(ctx, p, with((*admin.Client).VacateWith, api.VacateRequest{Scope: drain.Scope, Name: drain.Name, KeepUnsaved: true}))
	if err != nil {
		return fmt.Errorf("the host is drained, but its jobs were not asked to give way: %w", err)
	}
	d.begin(t.Holds, wait)
	if wait {
		return d.awaitArrivals(ctx, drain)
	}
	for since := time.Now(); err == nil && len(d.saving) > 0 && time.Since(since) < longWait; {
		_ = ctxtime.Sleep(ctx, waitEvery) // update fails if ctx has ended
		err = d.update(ctx)
	}
	for _, h := range d.saving {
		d.name(h, "Is not saved yet, and --wait would report the result")
	}
	return err
}

func (d *departures) begin(holds []api.Hold, listStaying bool) {
	var leaving, staying []api.Hold
	for _, h := range holds {
		switch {
		case h.Ending != nil:
			leaving = append(leaving, h)
		case h.Suspended == nil:
			staying = append(staying, h)
		}
	}
	fmt.Fprintf(d.errs, "Giving way: %d. Staying: %d.\n", len(leaving), len(staying))
	for _, h := range leaving {
		switch {
		case h.Movable:
			d.follow(h)
		case h.Preemptible:
			d.name(h, "Is ended without a checkpoint")
		}
	}
	for _, h := range staying {
		switch {
		case h.Movable && isUnsaved(h):
			d.follow(h)
		case listStaying:
			fmt.Fprintf(d.errs, "Stays until it ends: %s, held by %s (fence %d)\n", names(h.Locks), plain(h.Owner), h.Fence)
		}
	}
}

// follow takes the present state of a hold whose job was to be saved.
func (d *departures) follow(h api.Hold) {
	if h.Ending == nil {
		d.name(h, "Cannot be saved, and runs on; its end would cost "+unsavedWork(h))
		return
	}
	d.saving = append(d.saving, h)
}

// update reports what has become of the jobs since the last look.
func (d *departures) update(ctx context.Context) error {
	before := d.saving
	d.saving = nil
	byHost := map[string]api.Locks{}
	for _, h := range before {
		t, known := byHost[h.Host]
		if !known {
			var err error
			t, err = ask(ctx, d.program, with((*admin.Client).LocksOn, h.Host))
			if err != nil {
				return fmt.Errorf("the jobs were asked to give way, but it is unknown whether they were saved: %w", err)
			}
			byHost[h.Host] = t
		}
		if i := slices.IndexFunc(t.Holds, func(now api.Hold) bool { return now.Fence == h.Fence }); i >= 0 {
			d.follow(t.Holds[i])
		} else {
			d.judgeEnded(ctx, h)
		}
	}
	return nil
}

// judgeEnded stays silent only if the history shows that the job has lost nothing.
func (d *departures) judgeEnded(ctx context.Context, h api.Hold) {
	var r api.Record
	page, _ := ask(ctx, d.program, with((*admin.Client).History, admin.HistoryQuery{Lock: jobLock(h), Host: h.Host})) // after an error, the result is unknown
	if i := slices.IndexFunc(page.Records, func(r api.Record) bool { return r.Kind == api.RecordHold && r.Fence == h.Fence }); i >= 0 {
		r = page.Records[i]
	}
	saved := explain.Saved(r.Cause, r.Status)
	if saved {
		d.expect(h, r)
	} else if r.Ended == 0 { // it may have been saved, and then refused
		d.stranded++
	}
	switch {
	case saved, r.NotRun:
	case r.Status == nil:
		d.name(h, "Has reported no last checkpoint, and may lose "+unseenLoss(h))
	default:
		d.name(h, fmt.Sprintf("Has ended with status %d, without a last checkpoint; unless its log says that it has finished, it loses %s", *r.Status, unseenLoss(h)))
	}
}

func (d *departures) name(h api.Hold, fate string) {
	fmt.Fprintf(d.errs, "%s: %s, held by %s (fence %d)%s\n", fate, names(h.Locks), plain(h.Owner), h.Fence, warningOf(h))
}

func isUnsaved(h api.Hold) bool { return h.WarningKind == warning.Unsaved }

// unsavedWork says how long a job has worked since its last good checkpoint.
func unsavedWork(h api.Hold) string {
	if h.Checkpoint == 0 && h.Continues {
		return "all its work, also that from before its last move"
	}
	if h.Checkpoint == 0 {
		return "all its work of " + duration(h.GrantedAgo)
	}
	since := min(max(0, time.Now().UnixMilli()-h.Checkpoint), h.GrantedAgo) // a checkpoint of an earlier hold was followed by a wait
	return "the work of " + duration(since) + " since its last good checkpoint"
}

// unseenLoss is for a job that has ended between two looks. Its last failure may have shown that no checkpoint is good.
func unseenLoss(h api.Hold) string {
	if h.Checkpoint == 0 {
		return unsavedWork(h)
	}
	return unsavedWork(h) + ", or all if an upgrade has replaced its libraries"
}

func warningOf(h api.Hold) string {
	if h.Warning == "" {
		return ""
	}
	return "; " + explain.Warning(h.Warning)
}
