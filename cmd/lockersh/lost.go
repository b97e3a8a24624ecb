package main

import (
	"cmp"
	"fmt"
	"os"
	"strconv"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/internal/job"
)

// lostHook runs the command of --on-lost-run.
type lostHook struct {
	command     string        // empty without that option
	commonFence uint64        // see runState.jobFence
	done        chan struct{} // nil until the command is started
}

// lostVariables returns the environment variables that describe a loss to the hook of
// --on-lost-run. pid is the pid of the command that has lost the lock, not of the hook.
func lostVariables(l *client.Locker, commonFence uint64, cause string, pid int) []string {
	g := l.Grant()
	g.Fence = cmp.Or(commonFence, g.Fence)
	return append(lockVariables(g), "LOCKER_LOST="+cause, "LOCKER_PID="+strconv.Itoa(pid))
}

// start starts the command, if there is one. The parameters are those of lostVariables.
func (h *lostHook) start(l *client.Locker, cause string, pid int) {
	if h.command == "" {
		return
	}
	env := lostVariables(l, h.commonFence, cause, pid)
	h.done = make(chan struct{})
	go func() {
		defer close(h.done)
		if err := job.RunAside(h.command, env); err != nil {
			fmt.Fprintln(stderr, "lockersh: the command of --on-lost-run has failed:", err)
		}
	}()
}

// wait waits for the end of the command, if it was started, or for a signal.
func (h *lostHook) wait(signals <-chan os.Signal) {
	if h.done != nil {
		select {
		case <-h.done:
		case <-signals:
		}
	}
}
