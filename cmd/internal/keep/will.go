package keep

import (
	"context"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/cmd/internal/docker"
	"github.com/lockerd/lockerd/cmd/internal/holdref"
	"github.com/lockerd/lockerd/internal/holder"
	"github.com/lockerd/lockerd/job"
)

// connectDelay is the pause between two tries of a shepherd or keeper to reach a server.
const connectDelay = 500 * time.Millisecond

// A Will describes a hold to the process that keeps it after lockersh: the shepherd, or the keeper of
// --exec. It travels as JSON. Both processes run the same program file, so the format needs no version.
type Will struct {
	holdref.Ref
	holder.Terms // the start state is made from them

	PID     int // the process that the hold names
	Slots   []uint32
	Takes   []uint32
	Request [16]byte

	Since, Limit, Once, Notice time.Duration
	Docker                     *docker.Setup // nil without a relay
}

// ForClient returns the hold in the form that package client needs. It also makes this process use the
// configuration that lockersh had, because the files may have changed since.
func (w *Will) ForClient() (client.Options, client.Grant) {
	w.PinConfig()
	o := w.Options()
	o.PID, o.HoldLimit, o.Once = w.PID, w.Limit, w.Once
	o.Lease, o.Failover, o.Notice = w.Lease, w.Failover, w.Notice
	o.Autounlock, o.KeepOnClose = true, true
	o.ConnectTries, o.ConnectDelay = int(holder.LongReleaseTime/connectDelay), connectDelay
	return o, client.Grant{Locks: o.Locks, Fence: w.Fence, ID: w.Request, Since: w.Since, Slots: w.Slots, Takes: w.Takes}
}

// Adopt takes the hold over for a process that has no job below it.
func (w *Will) Adopt() (*client.Locker, error) { return adopt(w.ForClient()) }

func adopt(o client.Options, g client.Grant) (*client.Locker, error) {
	if g.Fence != 0 {
		return client.Adopt(o, g)
	}
	// A server of IPC::Locker knows a hold only by its owner, and grants it again.
	ctx, cancel := context.WithTimeout(context.Background(), holder.ReleaseTime)
	defer cancel()
	o.Try = true
	return client.Acquire(ctx, o)
}

// Inherit takes the job and its hold over in the shepherd. processes is nil if the command was never
// started. The containers are told to end first, because no server may be in reach.
func (w *Will) Inherit(processes *job.Job) (*Job, *client.Locker, error) {
	j := w.job(processes)
	j.Containers.Order(docker.Order{End: syscall.SIGTERM, Ending: true})
	l, err := adopt(w.forShepherd(j))
	return j, l, err
}

// StandIn renews a hold with failover in the shepherd while lockersh is stopped, until ctx ends. If the
// hold is lost, the job pauses at its deadline, and lockersh ends it when it continues.
func (w *Will) StandIn(ctx context.Context, processes *job.Job) {
	o, grant := w.forShepherd(w.job(processes))
	_ = client.StandIn(ctx, o, grant)
}

func (w *Will) job(processes *job.Job) *Job {
	j := &Job{Processes: processes}
	if w.Docker != nil {
		j.Containers = &Containers{Setup: *w.Docker}
	}
	return j
}

// forShepherd is ForClient for the shepherd of a job.
func (w *Will) forShepherd(j *Job) (client.Options, client.Grant) {
	o, grant := w.ForClient()
	if j.Processes != nil && w.ShepherdExtends() {
		j.FollowRenewals(w.Terms, &o.Hooks)
	}
	return o, grant
}
