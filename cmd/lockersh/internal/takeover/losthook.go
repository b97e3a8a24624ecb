package takeover

import (
	"cmp"
	"fmt"
	"os"
	"strconv"

	"github.com/lockerd/lockerd/cmd/lockersh/internal/call"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/outlet"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/job"
)

// This file runs the user's hook of --on-lost-run when the job has lost its lock.

// LostHook runs the command of --on-lost-run.
type LostHook struct {
	Command     string        // empty without that option
	CommonFence uint64        // see call.Call.JobFence
	done        chan struct{} // nil until the command is started
}

// LostVariables returns the environment variables that describe a loss to the hook of
// --on-lost-run. pid is the pid of the command that has lost the lock, not of the hook.
func LostVariables(l *locker.Locker, commonFence uint64, cause string, pid int) []string {
	g := l.Grant()
	g.Fence = cmp.Or(commonFence, g.Fence)
	return append(call.LockVariables(g), "LOCKER_LOST="+cause, "LOCKER_PID="+strconv.Itoa(pid))
}

// Start starts the command, if there is one. The parameters are those of LostVariables.
func (h *LostHook) Start(l *locker.Locker, cause string, pid int) {
	if h.Command == "" {
		return
	}
	env := LostVariables(l, h.CommonFence, cause, pid)
	h.done = make(chan struct{})
	go func() {
		defer close(h.done)
		if err := job.RunAside(h.Command, env); err != nil {
			fmt.Fprintln(outlet.Stderr(), "lockersh: the command of --on-lost-run has failed:", err)
		}
	}()
}

// Wait waits for the end of the command, if it was started, or for a signal.
func (h *LostHook) Wait(signals <-chan os.Signal) {
	if h.done != nil {
		select {
		case <-h.done:
		case <-signals:
		}
	}
}
