package keep

import (
	"context"

	"github.com/lockerd/lockerd/internal/holder"
	"github.com/lockerd/lockerd/job"
)

// Run keeps the hold of a job that runs below a shepherd, in lockersh or in that shepherd. The start
// state is that of holder.ForCommand, holder.ForMovedJob or holder.ForShepherd. Run then ends the
// shepherd, unless it has left the job to it.
func Run(start *holder.Holder, hold *Hold, j *Job, front Frontend) holder.Exit {
	p := j.Processes
	defer p.Close()
	front.Errands = append(front.Errands, j.watchClients)
	if j.Containers != nil {
		front.Errands = append(front.Errands, func(ctx context.Context) { j.watchEngine(ctx, front.Tell) })
	}
	d := &driver{holder: start, hold: hold, job: j, front: front, work: work{
		commandEnded: p.Ended(), holderKilled: p.Alone(), ended: p.Done(),
		endEvent: func() holder.Event {
			result := resultOf(p.Wait())
			succeeded := result.Status == 0 && !result.Lost
			if succeeded && front.OutputLost != nil {
				result.OutputLost = front.OutputLost()
			}
			noRun := front.NoRun != nil && front.NoRun(result.Status)
			return holder.JobEnded{Result: result, Paused: j.Paused.Load(), Signalled: len(front.Signals) > 0, NoRun: noRun}
		},
		endJob: func() holder.Event {
			p.Lost()
			return nil
		},
	}}
	return d.run()
}

// RunKeeper keeps the hold of a command that has replaced lockersh: see holder.ForExec.
func RunKeeper(terms holder.Terms, hold *Hold, command *job.Foreign, front Frontend) holder.Exit {
	over := command.Over
	if terms.WaitAll {
		over = command.AllEnded
	}
	d := &driver{holder: holder.ForExec(terms), hold: hold, front: front, work: work{
		watchCommand: command.Ended, ended: over(),
		endEvent: func() holder.Event { return holder.JobEnded{} },
		endJob: func() holder.Event {
			return holder.JobEnded{Result: holder.Result{Lost: true, Survivors: command.End(terms.LostSignal, terms.Grace)}}
		},
	}}
	return d.run()
}

// RunForCaller keeps a hold until inputEnded is closed: see holder.ForCaller. It then gets the caller's
// exit status from result.
func RunForCaller(hold *Hold, inputEnded <-chan struct{}, result func() holder.InputEnded, front Frontend) holder.Exit {
	d := &driver{holder: holder.ForCaller(hold.Anchored()), hold: hold, front: front, work: work{
		ended: inputEnded, endEvent: func() holder.Event { return result() }, lossFirst: true,
	}}
	return d.run()
}
