// Package conflicts lists the options that make no sense in a mode of lockersh. lockersh refuses these
// combinations, and the simulation of fates draws the others. The conflicts within a request to the cluster are in
// package request.
package conflicts

import (
	"fmt"
	"strings"
)

var table = []struct{ options, modes, reason string }{
	{"lease", "exec for release", "lockersh has to keep running to renew the lease"},
	{"failover", "exec for release", "lockersh has to keep running to pause the job"},
	{"preemptible", "exec for release", "lockersh has to keep running to end the job"},
	{"preemptible", "once", "a job that gives way would count as a run"},
	{"replace", "for release", "it needs a command that lockersh can end; use --newest"},
	{
		"once guests reentrant on-lost-run exec wait-all kill-rest docker checkpoint checkpointable", "for release",
		"such options need a command, but --for and --release run no command",
	},
	{"failover", "stdio", "nothing can pause the calling program; use --lease"},
	{"on-lost on-lost-run grace", "stdio", "the calling program gets an event instead; --notice sets the time that it has to stop"},
	{"exec wait-all kill-rest docker checkpoint checkpointable", "stdio", "such options need a command"},
	{"for release fence-fd", "stdio", "the hold belongs to the calling program, which gets events"},
	{"print-env", "release", "there is no hold to describe"},
	{"log", "for release stdio", "it needs a command"},
	{"log", "exec", "lockersh has to keep running to report the output; use >>FILE 2>&1"},
	{"success-status", "exec for release", "lockersh has to keep running to report the exit status"},
	{"once-retry", "exec", "lockersh has to keep running to report the exit status"},
	{"kill-rest", "exec", "lockersh has to keep running to know the command's processes"},
	{"checkpoint checkpointable", "exec", "lockersh has to keep running to make the checkpoints"},
	{"checkpoint checkpointable", "wait-all", "a checkpoint does not contain the daemons that the command has started"},
	{"docker", "exec checkpoint checkpointable", "lockersh has to keep running, and cannot save a container"},
	{"once", "checkpoint", "other hosts must wait, so that they can continue the command"},
	{"shared ticket", "checkpoint", "it takes exactly one --lock, as a whole"},
	{"guests", "checkpoint checkpointable", "a checkpoint does not contain commands on other hosts"},
	{"once guests checkpoint checkpointable", "reentrant", "such jobs need a hold of their own"},
}

// Check returns an error for the first conflict among the options that are in effect.
func Check(inEffect func(option string) bool) error {
	for _, row := range table {
		if option, mode := first(row.options, inEffect), first(row.modes, inEffect); option != "" && mode != "" {
			return fmt.Errorf("--%s cannot be used with --%s: %s", option, mode, row.reason)
		}
	}
	return nil
}

func first(options string, inEffect func(string) bool) string {
	for name := range strings.FieldsSeq(options) {
		if inEffect(name) {
			return name
		}
	}
	return ""
}
