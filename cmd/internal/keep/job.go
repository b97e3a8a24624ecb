package keep

import (
	"cmp"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/internal/holder"
	"github.com/lockerd/lockerd/internal/procfs"
	"github.com/lockerd/lockerd/job"
	"github.com/lockerd/lockerd/transport"
)

// maxNamed is how many processes and containers a message names.
const maxNamed = 8

// A Job is all the work that runs under one hold: the processes below a shepherd, and their containers.
type Job struct {
	Processes  *job.Job
	Containers *Containers // nil without --docker
	// Paused is for job.Options.Pause to set.
	Paused atomic.Bool

	clients clients
	decoy   int // the process that holder.MoveHold ties the hold to
}

// FollowRenewals sets the hooks through which each renewal of the hold moves the job's deadline. Call
// the result when the lock is granted, with the time at which its term began.
func (j *Job) FollowRenewals(terms holder.Terms, hooks *client.Hooks) (granted func(since time.Duration)) {
	var mu sync.Mutex
	deadline := holder.NewDeadline(terms)
	hooks.Renewed = func(termEnd time.Duration) {
		mu.Lock()
		defer mu.Unlock()
		j.extend(deadline.Renewed(termEnd))
	}
	hooks.PinnedBy = j.pinnedBy
	hooks.Pinned = func() bool {
		pinned := j.pinnedBy() != ""
		mu.Lock()
		defer mu.Unlock()
		unpin := deadline.Reporting(pinned)
		if unpin {
			j.Processes.Unpin()
		}
		return pinned
	}
	return func(since time.Duration) {
		mu.Lock()
		defer mu.Unlock()
		first, timed := deadline.Granted(since)
		if timed {
			j.extend(first)
		}
	}
}

// extend does not block.
func (j *Job) extend(e holder.Extension) {
	if e.Pinned {
		j.Processes.ExtendPinned(e.Until)
	} else {
		j.Processes.Extend(e.Until)
	}
	j.Containers.extend(e.Until)
}

// pinnedBy names a part of the job that would work on after its deadline, or returns "".
func (j *Job) pinnedBy() string {
	for _, client := range j.findClients() {
		if client.Kind.Pins() {
			return client.Name
		}
	}
	return cmp.Or(j.Processes.PinnedBy(), j.Containers.report().Pin)
}

// Unpaused names a part of a paused job that may work on, or returns "".
func (j *Job) Unpaused() string {
	name := cmp.Or(j.Processes.PinnedBy(), j.Containers.unpaused())
	clients := j.findClients()
	if len(clients) > 0 {
		return "the work of " + clients[0].Name
	}
	return name
}

// Running names the job's containers and processes for a message, or returns "".
func (j *Job) Running() string {
	return ListNames(append(j.Containers.report().Work, j.Processes.Running()...))
}

// ListNames joins the names of processes or containers for a message.
func ListNames(all []string) string {
	text := transport.Printable(strings.Join(all[:min(len(all), maxNamed)], ", "))
	if len(all) > maxNamed {
		text += fmt.Sprintf(" and %d more", len(all)-maxNamed)
	}
	return text
}

// lingers accepts a nil job, which never lingers.
func (j *Job) lingers() <-chan job.Exit {
	if j == nil {
		return nil
	}
	return j.Processes.Lingers()
}

// usedTime returns holder.Lingers.Used.
func (j *Job) usedTime() time.Duration { return procfs.Of(j.Processes.PID()).ChildrenTime() }

func resultOf(e job.Exit) holder.Result {
	return holder.Result{Status: e.Code, Interrupted: e.Interrupted, Lost: e.Lost, Expired: e.Expired, Survivors: e.Left}
}
