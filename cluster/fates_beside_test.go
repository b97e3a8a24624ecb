package cluster

import (
	"syscall"
	"time"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/internal/holder"
	"github.com/lockerd/lockerd/internal/keep"
)

// With --exec and --stdio, the hold names the process that works, and the holder runs beside it. To the judge,
// such a job is a program. Its field shepherd is the keeper of --exec, or the lockersh of --stdio.

var (
	execJob    = &holderKind{name: "exec", library: true, beside: true, exec: true}
	execAllJob = &holderKind{name: "execall", library: true, beside: true, exec: true, waitAll: true}
	stdioJob   = &holderKind{name: "stdio", library: true, beside: true}
)

// fateCommand is the process that works. It implements keep.Command.
type fateCommand struct {
	*fateHandle // of the holder
	told        latch
}

// runBeside is the main function of the holder's process.
func (j *fateJob) runBeside() error {
	f, p := j.host.fates, j.shepherd
	l, err := client.Acquire(f.ctx, j.holdOptions(p))
	if err != nil {
		p.do(func() { j.exit(j.wrapper) })
		return err
	}
	c := fateCommand{j.newHandle(p), make(latch)}
	front, hold := c.frontend(l), keep.NewHold(f.ctx, l, &c.anchor)
	p.do(func() {
		j.grant = l.Grant()
		j.begin()
		j.runIn(j.wrapper, func() error { c.work(); return nil })
	})
	if j.exec {
		keep.RunKeeper(f.ctx, j.holderTerms(), l, c, front)
		return nil
	}
	tell := front.Tell
	front.Tell = func(t holder.Tell) {
		tell(t)
		if t.News == holder.LockLost || t.News == holder.LockEnding {
			c.tellToStop()
		}
	}
	keep.RunForCaller(f.ctx, hold, c.done, func() holder.InputEnded { return holder.InputEnded{HasStatus: true, Status: c.result.Status} }, front)
	return nil
}

// work is the main function of the process. The caller of --stdio lives until its lock is released.
func (c fateCommand) work() {
	j := c.job
	if j.waitAll { // the command leaves its work to a daemon
		j.wrapper.do(c.ended.set)
	}
	select {
	case <-c.told:
		c.result.Status = 128 + int(syscall.SIGTERM)
		time.Sleep(between(j.rng, 0, j.grace()))
	case <-time.After(j.length()):
	case <-j.host.ctx.Done():
	}
	j.wrapper.do(func() {
		j.ended, j.finished = true, c.result.Status == 0
		c.ended.set()
		c.done.set()
	})
	if j.holderKind == stdioJob {
		time.Sleep(holder.ReleaseTime)
	}
}

// tellToStop passes a loss on to the process that works.
func (c fateCommand) tellToStop() {
	c.process.do(func() {
		c.job.host.judgeEnding(c.job, "is told to stop")
		c.told.set()
	})
}

func (c fateCommand) Over() <-chan struct{}     { return c.ended }
func (c fateCommand) AllEnded() <-chan struct{} { return c.done }

func (c fateCommand) End(syscall.Signal, time.Duration) (survivors int) {
	c.tellToStop()
	<-c.done
	return 0
}
