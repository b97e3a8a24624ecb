package cluster

import (
	"syscall"
	"time"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/internal/holder"
)

// With --exec and --stdio, the hold names the process that works, and the holder runs beside it. To the judge,
// such a job is a program. Its field shepherd is the keeper of --exec, or the lockersh of --stdio.

var (
	execJob  = &holderKind{name: "exec", library: true, beside: true}
	stdioJob = &holderKind{name: "stdio", library: true, beside: true}
)

// runBeside is the main function of the holder's process.
func (j *fateJob) runBeside() (err error) {
	f, k := j.host.fates, j.newKeeper(j.shepherd)
	k.lock, err = client.Acquire(f.ctx, j.holdOptions(j.shepherd))
	if err != nil {
		k.do(func() { j.exit(j.wrapper) })
		return err
	}
	defer k.close()
	anchored := k.takeAnchor(f.ctx)
	k.told = make(chan struct{}, 1)
	k.do(func() {
		j.grant = k.lock.Grant()
		j.begin()
		j.runIn(j.wrapper, func() error { j.workBeside(k); return nil })
	})
	rules := holder.ForCaller(anchored)
	if j.holderKind == execJob {
		rules = holder.ForExec(j.holderTerms())
	}
	k.keep(rules)
	k.do(func() { j.exit(j.shepherd) })
	return nil
}

// workBeside is the process that works. The caller of --stdio lives until its lock is released.
func (j *fateJob) workBeside(k *fateKeeper) {
	f := j.host.fates
	told := false
	select {
	case <-k.told:
		told = true
		time.Sleep(between(j.rng, 0, j.grace()))
	case <-time.After(j.length()):
	case <-f.ctx.Done():
	}
	j.wrapper.do(func() { j.ended, j.finished = true, !told })
	if j.holderKind == execJob {
		k.post(holder.CommandEnded{})
		k.post(holder.JobEnded{Result: holder.Result{Lost: told}})
		return
	}
	end := holder.InputEnded{HasStatus: true}
	if told {
		end.Status = 128 + int(syscall.SIGTERM)
	}
	k.post(end)
	time.Sleep(holder.ReleaseTime)
}

// tellToStop passes a loss on to the process that works. It needs f.mu.
func (k *fateKeeper) tellToStop() {
	k.job.host.judgeEnding(k.job, "is told to stop")
	select {
	case k.told <- struct{}{}:
	default:
	}
}
