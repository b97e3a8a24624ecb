package options

import (
	"fmt"
	"strings"

	"github.com/spf13/pflag"
)

// conflicts lists the options that make no sense in a mode of lockersh. The conflicts within a request to
// the cluster are in package request.
var conflicts = []struct{ options, modes, reason string }{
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

// checkConflicts returns an error for the first row of conflicts that applies.
func checkConflicts(fs *pflag.FlagSet) error {
	for _, row := range conflicts {
		if option, mode := firstInEffect(fs, row.options), firstInEffect(fs, row.modes); option != "" && mode != "" {
			return fmt.Errorf("--%s cannot be used with --%s: %s", option, mode, row.reason)
		}
	}
	return nil
}

// firstInEffect returns the first of the options that differs from its default, or "". So --no-exec and
// --lease 0 do not count.
func firstInEffect(fs *pflag.FlagSet, options string) string {
	for name := range strings.FieldsSeq(options) {
		if f := fs.Lookup(name); f.Changed && f.Value.String() != f.DefValue {
			return name
		}
	}
	return ""
}

// checkRequest applies the limits and conflicts of a request to the finished settings.
func (s *Options) checkRequest() error {
	if !s.Stdio && (s.locker.Replace || s.locker.PreemptAfter > 0 || s.locker.Movable || s.Guests || s.locker.Failover > 0) {
		s.locker.Notice = EndingTime(s.job.Grace)
	}
	o := s.locker
	o.Ticket = s.Ticket
	return o.CheckTerms()
}
