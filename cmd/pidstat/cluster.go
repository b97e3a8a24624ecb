package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/internal/settings/clientconfig"
	"github.com/lockerd/lockerd/pidprobe"
)

// clusterPatience is how long the cluster has to answer. That is enough for an election.
const clusterPatience = 3 * time.Second

// A finder says whether a process exists, as [pidprobe.Client.Exists] does.
type finder func(ctx context.Context, host string, pid int32) (pidprobe.Verdict, error)

// clusterDoubt says why the cluster, too, cannot tell whether a process exists.
type clusterDoubt struct{ error }

// clusterFirst returns a finder that asks the cluster about all processes of other hosts at once. It
// asks a pidstatd only where the cluster cannot tell.
func clusterFirst(ctx context.Context, probe *pidprobe.Client, all []client.Process) finder {
	remote := slices.DeleteFunc(slices.Clone(all), func(p client.Process) bool { return probe.Local(p.Host) })
	ask := sync.OnceValues(func() (map[client.Process]client.ProcessStatus, error) {
		c, err := client.NewClient(client.Config{})
		if err != nil {
			return nil, err
		}
		ctx, cancel := context.WithTimeoutCause(ctx, clusterPatience, errors.New("no answer in time"))
		defer cancel()
		return c.Processes(ctx, remote...)
	})
	return func(ctx context.Context, host string, pid int32) (pidprobe.Verdict, error) {
		if probe.Local(host) {
			return probe.Exists(ctx, host, pid)
		}
		answers, failure := ask()
		status, answered := answers[client.Process{Host: host, PID: pid}]
		if status.Verdict != pidprobe.Unknown {
			return status.Verdict, nil
		}
		verdict, err := probe.Exists(ctx, host, pid)
		switch {
		case err == nil:
		case errors.Is(err, pidprobe.ErrNoHost) && (!answered || errors.Is(status.Doubt, client.ErrNoNode)):
		case answered:
			err = clusterDoubt{status.Doubt}
		case hasCluster():
			err = clusterDoubt{fmt.Errorf("cannot ask the cluster (try lockctl status): %w", failure)}
		}
		return verdict, err
	}
}

// hasCluster reports whether the user has configured servers, or has tried to.
var hasCluster = sync.OnceValue(func() bool {
	c, err := clientconfig.Load()
	return err != nil || len(c.Servers) > 0
})
