package main

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/cmd/internal/docker"
	"github.com/lockerd/lockerd/cmd/internal/handoff"
	"github.com/lockerd/lockerd/internal/ctxtime"
	"github.com/lockerd/lockerd/job"
)

// A signal that cuts a job short may kill its ssh before lockersh can look. So lockersh looks from
// time to time: first after firstLook, and then every lookInterval, or less often in a large job.
const (
	firstLook    = 250 * time.Millisecond
	lookInterval = 2 * time.Second
	restPerLook  = 200 // the time between two looks, as a multiple of one look's duration
)

var remedies = map[handoff.Kind]string{
	handoff.Docker:     "use --docker, and call docker without sudo, -H or --context",
	handoff.Podman:     "call podman without --remote and CONTAINER_HOST, or use --docker and the docker command",
	handoff.Bazel:      "call bazel with --batch",
	handoff.Gradle:     "call gradle with --no-daemon",
	handoff.SSH:        "use --guests, and run the remote command under lockersh --ticket",
	handoff.Kubernetes: "use --guests, and run the pod's command under lockersh --ticket",
}

// findClients lists the processes that hand work to something that lockersh cannot stop.
func findClients(j *job.Job, c *containers) []handoff.Client {
	select {
	case <-j.Alone():
		return handoff.Find(os.Getpid(), c.host())
	default:
		return handoff.Find(j.PID(), c.host())
	}
}

// pinnedBy names a part of the job that would work on after its deadline, or returns "".
func pinnedBy(j *job.Job, c *containers) string {
	for _, client := range findClients(j, c) {
		if client.Kind.Pins() {
			return client.Name
		}
	}
	return cmp.Or(j.PinnedBy(), c.report().Pin)
}

// watchClients keeps lockedJob.client up to date.
func (r *lockedJob) watchClients(ctx context.Context) {
	for pause := firstLook; ; {
		select {
		case <-time.After(pause):
		case <-ctx.Done():
			return
		}
		begun := time.Now()
		clients := findClients(r.job, r.containers)
		pause = max(min(2*pause, lookInterval), min(restPerLook*time.Since(begun), lastNaming))
		if len(clients) == 0 && r.client.Load() != nil {
			_ = ctxtime.Sleep(ctx, firstLook) // if a signal has just killed the client, cutShort comes meanwhile
			r.client.Store(nil)
		} else if len(clients) > 0 {
			r.client.Store(&clients[0])
		}
	}
}

// notifyCancels returns a channel with copies of the signals that end a job's containers.
func notifyCancels() <-chan os.Signal {
	cancels := make(chan os.Signal, 1)
	for _, sig := range []os.Signal{syscall.SIGTERM, syscall.SIGINT} {
		if !signal.Ignored(sig) {
			signal.Notify(cancels, sig)
		}
	}
	return cancels
}

// cutShort deals with the work outside the job's processes when the job is told to end. Containers get
// the signal. Unless final is set, the job may go on, as an interactive program does after Ctrl-C.
func (r *lockedJob) cutShort(sig syscall.Signal, final bool) {
	r.abandoned = cmp.Or(r.abandoned, r.client.Load())
	if clients := findClients(r.job, r.containers); len(clients) > 0 {
		r.abandoned = &clients[0]
	}
	r.endSignal, r.interrupted = cmp.Or(r.endSignal, sig), true
	r.containers.order(docker.Order{End: sig, Ending: final})
}

// reportAbandoned warns of work that may outlast the lock.
func (r *lockedJob) reportAbandoned() {
	if c := r.abandoned; c != nil {
		fmt.Fprintf(stderr, "lockersh: the job was cut short while %s ran, whose work may go on without the lock %s; %s\n", c.Name, r.names(), remedies[c.Kind])
	}
}
