package main

import (
	"runtime"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/lockerd/lockerd/internal/host/threads"
)

// timerSlack is small beside every timeout of a node. Without it, Go's monitor thread wakes every 70 µs while
// any goroutine runs or is in a system call.
const timerSlack = time.Millisecond

// tuneScheduler makes this process wake fewer threads for each request. GOMAXPROCS has precedence.
func (o *options) tuneScheduler(getenv func(string) string, log hclog.Logger) {
	if len(o.executors) > 0 { // their jobs and hooks would inherit the slack, and a freeze uses all processors
		return
	}
	// An agent only passes messages on. With a second processor, each of them would wake a further thread.
	if o.agent && getenv("GOMAXPROCS") == "" {
		runtime.GOMAXPROCS(1)
	}
	// Only the monitor thread takes a processor back from a goroutine that waits for the disk.
	needsMonitor := !o.agent && runtime.GOMAXPROCS(0) == 1
	if needsMonitor || o.powerOff.command != "" { // that command would inherit the slack
		return
	}
	err := threads.SetTimerSlack(timerSlack)
	if err != nil {
		log.Debug("cannot set a timer slack, so this node needs more processor time", "error", err)
	}
}
