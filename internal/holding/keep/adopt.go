package keep

import (
	"context"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/internal/holding/holder"
	"github.com/lockerd/lockerd/internal/holding/locker"
)

// connectDelay is the pause between two tries of a shepherd or keeper to reach a server.
const connectDelay = 500 * time.Millisecond

// StatusKilled is the status of a call whose lockersh has died between the grant and the start of the command.
const StatusKilled = 128 + int(syscall.SIGKILL)

// An Adoption describes a hold to a process that has not asked for it: the shepherd, the keeper of --exec,
// or the lockersh of a moved job.
type Adoption struct {
	Terms   holder.Terms
	Options locker.Options // the servers, the owner and its process, and the limits that Terms lack
	Grant   locker.Grant
}

func (a Adoption) options() locker.Options {
	o := a.Options
	o.Lease, o.Failover = a.Terms.Lease, a.Terms.Failover
	o.Autounlock, o.KeepOnClose = true, true
	o.ConnectTries, o.ConnectDelay = int(holder.LongReleaseTime/connectDelay), connectDelay
	return o
}

func (a Adoption) shepherdOptions(j Job) locker.Options {
	o := a.options()
	if j.Processes != nil && a.Terms.ShepherdExtends() {
		j.followRenewals(&o.Hooks)
	}
	return o
}

// Adopt takes the hold over for a process that has no job below it.
func (a Adoption) Adopt(ctx context.Context) (*locker.Locker, error) {
	return a.adopt(ctx, a.options())
}

func (a Adoption) adopt(ctx context.Context, o locker.Options) (*locker.Locker, error) {
	if a.Grant.Fence != 0 {
		return locker.Adopt(o, a.Grant)
	}
	// A server of IPC::Locker knows a hold only by its owner, and grants it again.
	ctx, cancel := context.WithTimeout(ctx, holder.ReleaseTime)
	defer cancel()
	o.Try = true
	return locker.Acquire(ctx, o)
}

// RunShepherd takes the job and its hold over after the end of lockersh, and keeps the hold to the end.
// j.Processes is nil if the command was never started. The containers are told to end first, because no
// server may be in reach. After an error, the hold is still tied to the shepherd.
func (a Adoption) RunShepherd(ctx context.Context, j Job, frontend func(*locker.Locker) Frontend) error {
	j.terms = newPresentTerms(a.Terms)
	j.order(RelayOrder{End: syscall.SIGTERM, Ending: true})
	l, err := a.adopt(ctx, a.shepherdOptions(j))
	if err != nil {
		return err
	}
	front := frontend(l)
	if j.Processes == nil {
		GiveBack(ctx, l, StatusKilled, front.Tell)
	} else {
		runJob(ctx, holder.ForShepherd(a.Terms, j.Processes.Losing()), &Hold{lock: l, anchor: j.Anchor}, j, front)
	}
	return nil
}

// Deliver repeats the release of a job that has ended: see holder.Deliver. It does nothing that would keep the hold.
func (a Adoption) Deliver(ctx context.Context, r holder.Release) error {
	o := a.options()
	o.Autounlock, o.Lease, o.Failover, o.Once, o.Notice, o.HoldLimit = false, 0, 0, 0, 0, locker.NoLimit
	l, err := locker.Adopt(o, a.Grant)
	if err != nil {
		return err
	}
	defer l.Close()
	released := (&Hold{lock: l}).release(ctx, r)
	if released.Outcome == holder.Unconfirmed {
		return released.Err
	}
	return nil
}

// StandIn renews a hold with failover in the shepherd while lockersh is stopped, until ctx ends. If the
// hold is lost, the job pauses at its deadline, and lockersh ends it when it continues.
func (a Adoption) StandIn(ctx context.Context, j Job) {
	j.terms = newPresentTerms(a.Terms)
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go j.watchWritesAlone(ctx)
	_ = locker.StandIn(ctx, a.shepherdOptions(j), a.Grant)
}

// RunMoved takes over the hold of a job of lockctl restart, which runs already, and keeps it to the end.
// The function prepareTakeover gives the shepherd its takeover state. After an error, the hold is unchanged.
func (a Adoption) RunMoved(ctx context.Context, j Job, prepareTakeover func(), frontend func(*locker.Locker) Frontend) (holder.Exit, error) {
	o := a.options()
	j.terms = newPresentTerms(a.Terms)
	// The hold is pinned until our first renewal. The answer to that may be lost, so the deadline comes first.
	granted := j.followRenewals(&o.Hooks)
	granted(a.Grant.Since)
	prepareTakeover()
	l, err := locker.Adopt(o, a.Grant)
	if err != nil {
		return holder.Exit{}, err
	}
	hold := NewHold(ctx, l, j.Anchor)
	defer j.Anchor.Close()
	return runJob(ctx, holder.ForMovedJob(a.Terms, hold.anchored), hold, j, frontend(l)), nil
}
