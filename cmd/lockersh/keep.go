package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/cmd/internal/handoff"
	"github.com/lockerd/lockerd/internal/batch"
	"github.com/lockerd/lockerd/internal/procfs"
	"github.com/lockerd/lockerd/job"
	"github.com/lockerd/lockerd/transport"
)

const (
	// anchorInterval is the pause between two requests for a new anchor.
	anchorInterval = time.Second
	// After the command's end, lockersh tells the cluster which processes keep the lock. It looks
	// first after firstNaming, and then ever more rarely, since each change costs a log entry.
	firstNaming = 50 * time.Millisecond
	lastNaming  = 5 * time.Second
	// maxNamed is how many processes a message names.
	maxNamed = 8
	// lastSignal is the highest signal of Linux.
	lastSignal = 64
	// notableTime is the processor time of a job from which lockersh delays its exit to report it.
	notableTime = 500 * time.Millisecond
	// cutOffReleaseTime replaces releaseTime for a job that has ended without contact to the cluster.
	cutOffReleaseTime = 500 * time.Millisecond
)

// lockedJob is a running job with its lock. lockersh keeps the two together, and so does the shepherd
// when lockersh has ended.
type lockedJob struct {
	job      *job.Job
	lock     *client.Locker
	batch    *batchCommand // nil in the shepherd, and without checkpoints
	onLost   lostHook
	patience time.Duration // how long to try to release the lock
	grace    time.Duration // --grace; 0 in the shepherd
	paused   atomic.Bool
	heir     bool     // this process is the shepherd
	log      *jobLog  // nil without --log
	anchor   *os.File // nil if no node watches the job
	warnings *os.File // from the runner of --checkpoint; nil in the shepherd
	warn     func()   // if not nil, it is called before the job is ended after a loss

	// See docker.go and handoff.go.
	containers  *containers
	lostSignal  syscall.Signal                 // --on-lost
	anyEnd      bool                           // --kill-rest=always
	cancels     <-chan os.Signal               // nil in the shepherd
	endSignal   syscall.Signal                 // the first signal for the containers; 0 until the job is cut short
	interrupted bool                           // cutShort was called
	client      atomic.Pointer[handoff.Client] // one that ran at the last look
	abandoned   *handoff.Client                // one that ran when the job was cut short

	// See yield.go.
	giveWay   <-chan client.Loss                     // nil unless the job is saved to give way
	save      func(client.Loss) (most time.Duration) // begins that checkpoint
	saving    bool                                   // save was called
	preempted bool                                   // the job was ended to give way, without a checkpoint
	cancelled bool                                   // a signal has come from cancels
	fence     uint64

	commonFence uint64 // see settings.jobFence
	mustRelease bool   // see keptLock.MustRelease
	lossKnown   bool   // the loss has been reported
}

func (r *lockedJob) names() string {
	return transport.Printable(strings.Join(r.lock.LockNames(), ":"))
}

// keep keeps the lock until the job is over, and then releases it. It returns earlier if it has left
// the job to the shepherd. The code of the result is the exit status of lockersh.
func (r *lockedJob) keep() job.Exit {
	exit, left := r.watch()
	r.reportAbandoned()
	if left {
		return exit
	}
	defer r.job.Close()
	names := r.names()
	if exit.Expired && !r.lossKnown {
		r.reportExpiry(exit)
	}
	if exit.Lost {
		exit.Code, exit.Interrupted = exitLost, false
	}
	if exit.Lost && r.preempted {
		exit.Code = exitGaveWay
	}
	if exit.Left > 0 {
		fmt.Fprintf(stderr, "lockersh: cannot end %s, even with SIGKILL; the next holder of %s may run beside it\n", r.running(), names)
	}
	if r.paused.Load() && !exit.Lost {
		fmt.Fprintln(stderr, "lockersh: the job has ended during its pause")
		r.patience = cutOffReleaseTime
	}
	r.log.report(r.lock, r.patience)
	err := releaseBy(r.lock, r.patience, func(ctx context.Context) error {
		switch {
		case r.batch.notHere(exit.Code):
			return r.lock.Undo(ctx)
		case r.batch != nil && !r.saving && exit.Code == 128+int(batch.SaveAndEnd):
			return r.lock.Unlock(ctx) // a saved job has no result yet, and this status would count as a failure
		}
		return r.lock.Finish(ctx, uint8(exit.Code))
	})
	switch {
	case errors.Is(err, client.ErrSuspended):
		fmt.Fprintf(stderr, "lockersh: the command was saved to disk, and the lock %s is kept for it: see lockctl locks\n", names)
		exit.Code, exit.Interrupted = exitSuspended, false
	case !isReleased(err) && r.mustRelease:
		r.job.Leave() // the shepherd goes on trying
	}
	return exit
}

// watch waits until the job is done, or has been left to the shepherd. When the lock is lost, it
// ends the job.
func (r *lockedJob) watch() (exit job.Exit, left bool) {
	var duties sync.WaitGroup
	defer duties.Wait()
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	watched := r.anchor != nil
	if watched || r.heir {
		duties.Go(func() { r.renewAnchor(ctx) })
	}
	duties.Go(func() {
		r.watchEngine(ctx)
		r.describeRest(ctx)
	})
	duties.Go(func() { r.watchClients(ctx) })
	if r.log != nil && !r.heir {
		duties.Go(func() { r.log.announce(ctx, r.lock) })
	}
	if r.warnings != nil {
		duties.Go(func() { r.passWarnings(ctx) })
	}
	var leaveAt, savedBy <-chan time.Time
	for lost, said := r.lock.Lost(), r.heir; ; {
		select {
		case <-r.job.Done():
			exit = r.job.Wait()
			if exit.Lost || exit.Code > 128 && exit.Code <= 128+lastSignal || len(r.cancels) > 0 {
				r.cutShort(syscall.SIGTERM, true)
			} else if r.anyEnd {
				r.endSignal = syscall.SIGTERM
			}
			return r.awaitContainers(exit, lost)
		case why := <-r.giveWay:
			r.giveWay, r.saving, savedBy = nil, true, time.After(r.save(why))
		case <-savedBy:
			fmt.Fprintf(stderr, "lockersh: the command was not saved in time to give way on the lock %s; ending it\n", r.names())
			r.warn()
			r.job.Lost()
		case sig := <-r.cancels:
			r.cancelled = true
			r.cutShort(syscall.SIGTERM, sig == syscall.SIGTERM)
		case loss := <-lost:
			lost, leaveAt, r.giveWay, r.preempted = nil, nil, nil, loss.GivesWay()
			r.reportLoss(loss)
			if r.warn != nil {
				r.warn()
			}
			r.cutShort(r.lostSignal, true)
			r.job.Lost()
		case exit = <-r.job.Lingers():
			r.cutShort(syscall.SIGTERM, true)
			// Our caller expects us to end with the command. But the end of a service or a container
			// then kills the shepherd too, and only a node would free the lock. So without a node, we
			// stay until a further signal comes.
			switch {
			case r.saving: // this process must wait for the lock again
			case said:
				leaveAt = time.After(0)
			case watched:
				leaveAt = time.After(r.stayTime())
			}
			if !said && !r.saving {
				r.reportRest(exit)
			}
			said = true
		case <-leaveAt:
			left = r.job.Leave()
			if left {
				return exit, true
			}
		}
	}
}

// stayTime returns how long lockersh waits for the rest of a job, before it leaves that to the shepherd.
// Our caller learns the job's processor time only if we reap the shepherd (getrusage(2)).
func (r *lockedJob) stayTime() time.Duration {
	if procfs.Of(r.job.PID()).ChildrenTime() < notableTime {
		return 0
	}
	return r.grace
}

// reportLoss tells the user that the command has to end, and starts the command of --on-lost-run.
//
// It does neither if the job was saved to disk: the job keeps its lock, and continues later from
// its checkpoint. The caller must still end the processes that run here. Normally the program that
// made the checkpoint ends them, but that program may have been killed first.
func (r *lockedJob) reportLoss(loss client.Loss) {
	if loss.Cause != client.CauseSuspended && !r.lossKnown {
		fmt.Fprintf(stderr, "lockersh: lost the lock %s: %v; ending the command\n", r.names(), lossText(loss))
		r.onLost.start(lostVariables(r.lock, r.commonFence, loss.Cause, r.job.CommandPID()))
	}
	r.lossKnown = true
}

// reportExpiry is reportLoss for a job that the shepherd has killed at its deadline.
func (r *lockedJob) reportExpiry(exit job.Exit) {
	result := "was killed"
	if exit.Left > 0 {
		result = "had to end"
	}
	fmt.Fprintf(stderr, "lockersh: the command %s, because the lease of %s was almost over; no server had renewed it in time, or lockersh had been stopped\n", result, r.names())
	r.onLost.start(lostVariables(r.lock, r.commonFence, client.CauseLease, r.job.CommandPID()))
}

func (r *lockedJob) reportRest(exit job.Exit) {
	switch rest := r.running(); {
	case rest == "":
	case exit.Left > 0:
		fmt.Fprintf(stderr, "lockersh: cannot end %s, even with SIGKILL; the lock %s stays held meanwhile\n", rest, r.names())
	default:
		fmt.Fprintf(stderr, "lockersh: the command was killed or cancelled; the lock %s lasts until the end of %s; --kill-rest would end such processes, and so does %s\n", r.names(), rest, r.breakCommand())
	}
}

// running names the job's processes and containers for a message.
func (r *lockedJob) running() string {
	return listNames(append(r.containers.report().Work, r.job.Running()...))
}

func listNames(all []string) string {
	text := transport.Printable(strings.Join(all[:min(len(all), maxNamed)], ", "))
	if len(all) > maxNamed {
		text += fmt.Sprintf(" and %d more", len(all)-maxNamed)
	}
	return text
}

// describeRest keeps the cluster informed after the command's end. It names the processes that keep
// the lock. If this process is the last of lockersh and the shepherd, it also ties the hold to a decoy.
func (r *lockedJob) describeRest(ctx context.Context) {
	holderKilled := r.job.Alone()
	select {
	case <-r.job.Ended():
	case <-holderKilled:
	case <-ctx.Done():
	}
	needsDecoy, moveTo, named := r.heir, 0, ""
	for pause := firstNaming; ; pause = min(2*pause, lastNaming) {
		select {
		case <-holderKilled:
			// Usually the job is about to end. If not, a hold without an anchor waits two seconds for the move.
			holderKilled, needsDecoy, pause = nil, true, firstNaming/2
			continue
		case <-time.After(pause):
		case <-ctx.Done():
			return
		}
		var err error
		if needsDecoy {
			if moveTo, holderKilled, err = r.job.Decoy(); err != nil {
				moveTo = os.Getpid()
			}
			needsDecoy = false
		}
		if moveTo != 0 {
			if err = r.lock.Move(ctx, moveTo); err == nil {
				moveTo, named = 0, ""
			}
		}
		if rest := r.running(); err == nil && rest != named {
			if err = r.lock.KeptBy(ctx, rest); err == nil {
				named = rest
			}
		}
		if errors.Is(err, client.ErrUnsupported) || errors.Is(err, client.ErrLost) {
			return
		}
	}
}

// renewAnchor takes a new anchor when the node has closed the old one, as it does at a restart.
func (r *lockedJob) renewAnchor(ctx context.Context) {
	if r.anchor == nil { // in the shepherd
		r.anchor = takeAnchor(ctx, r.lock)
	}
	for r.anchor != nil {
		awaitEnd(ctx, r.anchor)
		select {
		case <-time.After(anchorInterval):
		case <-ctx.Done():
			return
		}
		if anchor := takeAnchor(ctx, r.lock); anchor != nil {
			_ = r.anchor.Close()
			r.anchor = anchor
		}
	}
}

// awaitEnd waits until the node has closed an anchor, or ctx has ended. The node never writes to an
// anchor. awaitEnd does not call read(2), since a process of the job can make the socket blocking.
func awaitEnd(ctx context.Context, anchor *os.File) {
	raw, err := anchor.SyscallConn()
	if err != nil {
		return
	}
	stop := context.AfterFunc(ctx, func() { _ = anchor.SetReadDeadline(time.Now()) })
	defer stop()
	_ = raw.Read(func(fd uintptr) bool {
		n, _ := unix.Poll([]unix.PollFd{{Fd: int32(fd), Events: unix.POLLIN}}, 0)
		return n != 0
	})
}
