package main

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"slices"
	"strings"

	"github.com/hashicorp/go-hclog"

	"github.com/lockerd/lockerd/cluster"
	"github.com/lockerd/lockerd/freezer"
	"github.com/lockerd/lockerd/freezer/checkpoint/executor"
	"github.com/lockerd/lockerd/freezer/checkpoint/fencefile"
)

// executors carries out orders on this host. It passes each order to the executor for its
// action.
type executors struct {
	freezer     *freezer.Executor
	checkpoints *executor.Executor // nil without --executors checkpoint
	closing     chan struct{}      // closed when Close begins
}

var errNoCheckpoints = errors.New("this node makes no checkpoints: start its lockerd with --executors checkpoint; lockctl init --executors writes the files for that")

func (x executors) Prepare(ctx context.Context, t cluster.Task) (cluster.Prepared, error) {
	if strings.HasSuffix(t.Action, freezer.ActionDryRun) {
		return newDryRun(ctx, x.freezer, t)
	}
	if t.Action != executor.ActionCheckpoint && t.Action != executor.ActionRestart {
		p, err := x.freezer.Prepare(ctx, t.Order, t.Action, t.Spec, t.Timeout, t.Lease)
		if err != nil {
			return nil, err // not p: an interface that holds a nil pointer is not nil
		}
		return p, nil
	}
	if x.checkpoints == nil {
		return nil, errNoCheckpoints
	}
	p, err := x.checkpoints.Prepare(ctx, t.Order, t.Action, t.Spec, taskLocks{t.Locks})
	if err != nil {
		return nil, err
	}
	return p, nil
}

// Recover finishes or cleans up the checkpoints and restarts that were in progress when the previous
// lockerd on this host exited.
func (x executors) Recover(ctx context.Context, locks *cluster.TaskLocks) {
	if x.checkpoints != nil {
		x.checkpoints.Recover(ctx, taskLocks{locks})
	}
}

// Close thaws everything, and waits for the hooks that run after the thaw. Hooks may take long.
func (x executors) Close() error {
	close(x.closing)
	err := x.freezer.Close()
	if x.checkpoints != nil {
		err = errors.Join(err, x.checkpoints.Close())
	}
	return err
}

// taskLocks adapts [cluster.TaskLocks] to the interface through which the checkpoint executor uses
// the lock table.
type taskLocks struct{ *cluster.TaskLocks }

func (l taskLocks) Holds(ctx context.Context, lock string) ([]executor.Hold, error) {
	list, err := l.TaskLocks.Holds(ctx, lock)
	holds := make([]executor.Hold, len(list))
	for i, h := range list {
		holds[i] = executor.Hold(h)
	}
	return holds, err
}

func (l taskLocks) Ended(ctx context.Context, h executor.Hold) error {
	return l.TaskLocks.Ended(ctx, cluster.TaskHold(h))
}

func (taskLocks) Refused(err error) bool {
	var r cluster.Refusal
	return errors.As(err, &r)
}

// openExecutor returns the executor for --executors, or nil if that option is not given.
func (o *options) openExecutor(ports listeners, log hclog.Logger) (cluster.Executor, error) {
	if len(o.executors) == 0 {
		return nil, nil
	}
	log = log.Named("executor")
	f, err := freezer.NewExecutor(freezer.ExecutorConfig{
		Procs:       slices.Contains(o.executors, executorProcs),
		FS:          slices.Contains(o.executors, executorFS),
		HooksDir:    o.hooks,
		HookTimeout: o.hookTimeout,
		Protect:     append([]string{o.dataDir}, o.protect...),
		Except:      ports.admin.connected,
		Log:         log.Info,
	})
	switch {
	case errors.Is(err, freezer.ErrHook):
		return nil, usagef("--hooks: %w", err)
	case err != nil:
		return nil, fmt.Errorf("--executors: %w", err)
	}
	x := executors{freezer: f, closing: make(chan struct{})}
	if slices.Contains(o.executors, executorCheckpoint) {
		records := ""
		if o.dataDir != "" {
			records = filepath.Join(o.dataDir, "checkpoints")
		}
		x.checkpoints = executor.New(records, log.Info)
		if ports.moved != nil {
			x.checkpoints.Socket = ports.moved.Addr().String()
		}
	}
	return x, nil
}

// listenForMoved opens the client port for the lockersh of restarted jobs, or returns nil. Only root can
// connect, and counts as an administrator there. So keys and lock rules cannot cut such a job off. The
// path stays the same when the node starts again.
func (o *options) listenForMoved(log hclog.Logger) net.Listener {
	if !slices.Contains(o.executors, executorCheckpoint) {
		return nil
	}
	id := sha256.Sum256([]byte(o.name + "\x00" + o.dataDir))
	var ln net.Listener
	err := fencefile.MakeDir(fencefile.Dir)
	if err == nil {
		ln, err = cluster.ListenAdmin(filepath.Join(fencefile.Dir, fmt.Sprintf(".node-%x", id[:8])))
	}
	if err != nil {
		log.Warn("jobs of lockctl restart will run without lockersh, and their locks will not fail over", "error", err)
		return nil
	}
	return ln
}
