package job

import (
	"syscall"
	"time"
)

// This file, guard.go and guard_linux.go keep the names of earlier releases working. No program of
// this module uses them.

// ErrFallen is the former name of [ErrGateEnded].
//
// Deprecated: use [ErrGateEnded].
var ErrFallen = ErrGateEnded

// Standby runs one shell command outside the Job.
//
// Deprecated: use [RunAside].
type Standby struct{}

// StartStandby returns a Standby.
//
// Deprecated: use [RunAside].
func StartStandby() (*Standby, error) { return &Standby{}, nil }

// standbyMark tells a [Guard] to spare a descendant of its wrapper.
const standbyMark = "standby"

// Run calls [RunAside].
func (*Standby) Run(command string, env []string) error {
	return RunAside(command, append([]string{Mark(standbyMark)}, env...))
}

// EndRemaining ends the processes that the command has left running, in the same way as Lost. Use
// it after Done is closed, when Lost does nothing. It returns how many have survived SIGKILL.
//
// Deprecated: use Options.Rest.
func (j *Job) EndRemaining() (left int) {
	if j.opts.Grace > 0 {
		signalDescendants(j.opts.LostSignal)
		signalDescendants(syscall.SIGCONT)
	}
	for until := time.Now().Add(j.opts.Grace); time.Now().Before(until) && len(descendants()) > 0; {
		time.Sleep(killInterval)
	}
	return KillBelow()
}

// StopWithRemaining stops this process if the terminal has stopped a process that the command has
// left in our group, as a Job does with Options.WaitAll. It also reaps our children in that group
// that have ended. Call it regularly while you wait for such processes after Done is closed.
// SIGTSTP itself no longer stops us then, because signal.Stop leaves the runtime's handler in place.
//
// Deprecated: use Options.Rest.
func (j *Job) StopWithRemaining() {
	for {
		var status syscall.WaitStatus
		pid, _ := syscall.Wait4(0, &status, syscall.WNOHANG|syscall.WUNTRACED, nil)
		if pid <= 0 {
			return
		}
		if status.Stopped() && status.StopSignal() != syscall.SIGSTOP {
			j.stopToo(pid)
		}
	}
}
