package command

import (
	"context"
	"encoding/json"
	"fmt"

	"github.com/lockerd/lockerd/cmd/lockersh/internal/call"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/exitcode"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/jobfiles"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/outlet"
	"github.com/lockerd/lockerd/internal/holding/batch"
	"github.com/lockerd/lockerd/internal/holding/holder"
	"github.com/lockerd/lockerd/internal/holding/keep"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/transport"
)

// This file saves a job with --checkpoint when a higher priority or a drain takes its lock, and prepares its restore.

// givingWayTo says for whom a job gives way.
func givingWayTo(why locker.Loss) string {
	if why.Cause == locker.CauseDrained {
		return transport.Printable(why.By) + " has drained this host"
	}
	return transport.Printable(why.By) + " has a higher priority"
}

// saveToGiveWay makes the job end with a checkpoint when it has to give way. Other jobs end as after a loss.
func (a *attempt) saveToGiveWay() {
	if a.batch.restores() {
		a.giveWay = make(chan locker.Loss, 1)
		a.Request.Hooks.GiveWay = func(why locker.Loss) { call.Offer(a.giveWay, why) }
	}
}

// askForOtherRun learns what the runner must know before it restores the job.
func (a *attempt) askForOtherRun() *keep.Failure {
	ctx, stop := jobfiles.UntilSignal(context.Background(), a.signals)
	fence, owner, err := keep.LastOtherRun(ctx, a.lock, a.batch.Lock)
	interruption := stop()
	if interruption != nil {
		return exitcode.Failure(exitcode.Cancelled, interruption)
	}
	a.otherRun = batch.OtherRun{Fence: fence, Owner: owner}
	return exitcode.Failure(exitcode.Of(err), err)
}

// connectRunner adds the runner of --checkpoint to a frontend.
func (a *attempt) connectRunner(front *keep.Frontend) {
	front.GiveWay = a.giveWay
	front.SaveJob = func() { call.Offer(a.batch.giveWay, batch.Drain) }
	front.TrySaving = func() { call.Offer(a.batch.giveWay, batch.SaveAndEnd) }
	notSaved := make(chan struct{}, 1)
	front.NotSaved = notSaved
	front.WarnRunner = func() {
		a.reports.AnnounceLoss()
		a.batch.warnOfLoss(a.work.Job, a.Command.LostSignal)
	}
	front.Tasks = append(front.Tasks, func(ctx context.Context) {
		a.reports.Pass(ctx, a.lock, &a.work.Warnings, func() { call.Offer(notSaved, struct{}{}) })
	})
	front.Unfinished = func(status int) bool { return !a.reports.Facts(status).Finished }
	front.NoRun = func(status int) bool { return a.reports.NoRun(status) }
	tell := front.Tell
	front.Tell = func(t holder.Tell) {
		switch t.News {
		case holder.Staying:
			a.Notice("the command keeps the lock %s and runs on, because it could not be saved", a.ShownNames())
		case holder.GivingWay:
			a.Notice("giving way on the lock %s, because %s; saving the command", a.ShownNames(), givingWayTo(locker.Loss(t.Loss)))
		default:
			tell(t)
		}
	}
}

// HasFinished asks a new runner whether the work has ended under this hold.
func (a *attempt) HasFinished() bool {
	var now batch.Job
	text, _, err := a.batch.check(a.Command.Path)
	if err == nil {
		err = json.Unmarshal([]byte(text), &now)
	}
	if err != nil {
		fmt.Fprintln(outlet.Stderr(), "lockersh: cannot tell whether the command has finished:", err)
	}
	return now.Ended >= a.takeover.Fence
}
