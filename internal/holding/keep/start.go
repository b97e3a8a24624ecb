package keep

import (
	"context"

	"github.com/lockerd/lockerd/internal/holding/holder"
	"github.com/lockerd/lockerd/internal/holding/locker"
)

// runJob keeps the hold of a job that runs below a shepherd, in lockersh or in that shepherd. The start
// state is that of holder.ForCommand, holder.ForMovedJob or holder.ForShepherd. runJob then ends the
// shepherd, unless it has left the job to it.
func runJob(ctx context.Context, start *holder.Holder, hold *Hold, j Job, front Frontend) holder.Exit {
	p := j.Processes
	defer p.Close()
	if j.Containers != nil {
		front.Tasks = append(front.Tasks, func(ctx context.Context) { j.watchEngine(ctx, front.Tell) })
	}
	d := &driver{ctx: ctx, holder: start, hold: hold, job: j, front: front, work: work{
		commandEnded: p.Ended(), holderKilled: p.Alone(), ended: p.Done(),
		endEvent: func() holder.Event {
			result, paused := p.Result()
			succeeded := start.IsSuccess(result.Status) && !result.Lost
			if succeeded && front.OutputLost != nil {
				result.OutputLost = front.OutputLost()
			}
			noRun := front.NoRun != nil && front.NoRun(result.Status)
			unfinished := front.Unfinished != nil && front.Unfinished(result.Status)
			return holder.JobEnded{Result: result, Paused: paused, Signalled: front.signalWaits(), NoRun: noRun, Unfinished: unfinished}
		},
		endJob: func() holder.Event {
			p.Lost()
			return nil
		},
	}}
	d.front.Tasks = append(d.front.Tasks, d.watchLingering)
	return d.run()
}

// RunKeeper keeps the hold of a command that has replaced lockersh: see holder.ForExec.
func RunKeeper(ctx context.Context, terms holder.Terms, l *locker.Locker, command Command, front Frontend) holder.Exit {
	over := command.Over
	switch {
	case terms.WaitAll:
		over = command.AllEnded
	case terms.WaitSession:
		over = command.WorkEnded
	}
	d := &driver{ctx: ctx, holder: holder.ForExec(terms), hold: &Hold{lock: l}, front: front, work: work{
		watchCommand: command.Ended, ended: over(),
		endEvent: func() holder.Event {
			e := front.commandEnd()
			return holder.JobEnded{Died: e.Died, HasStatus: e.HasStatus, Result: holder.Result{Status: e.Status}}
		},
		endJob: func() holder.Event {
			survivors := command.End(terms.LostSignal, terms.Grace)
			return holder.JobEnded{Died: front.hasDied(), Result: holder.Result{Lost: true, Survivors: survivors}}
		},
	}}
	return d.run()
}

func (f *Frontend) hasDied() bool { return f.Died != nil && f.Died() }

func (f *Frontend) commandEnd() holder.CommandEnded {
	e := holder.CommandEnded{Died: f.hasDied()}
	if f.Status != nil {
		e.Status, e.HasStatus = f.Status()
	}
	return e
}

// RunForCaller keeps a hold until inputEnded is closed: see holder.ForCaller. It then gets the caller's
// exit status from result.
func RunForCaller(ctx context.Context, hold *Hold, inputEnded <-chan struct{}, result func() holder.InputEnded, front Frontend) holder.Exit {
	d := &driver{ctx: ctx, holder: holder.ForCaller(hold.anchored, front.Flush != nil), hold: hold, front: front, work: work{
		ended: inputEnded, endEvent: func() holder.Event { return result() }, lossFirst: true,
	}}
	return d.run()
}
