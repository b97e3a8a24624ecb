package hostcheck

import (
	"context"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/host/kernel"
	"github.com/lockerd/lockerd/internal/host/procfs"
	"github.com/lockerd/lockerd/internal/host/sockowner"
)

// Tree checks that lockersh can find all processes of this user's jobs.
func Tree(context.Context) Result {
	switch err := kernel.CheckTree(); {
	case err != nil:
		return Missing(err.Error(), "a process can leave its job unseen, and no lock fails over")
	case procfs.HidesOthers():
		return Limited("add this user to the group in the mount option gid= of /proc",
			"/proc has hidepid, so a job with sg, ssh-agent or a setuid program does not fail over")
	}
	return Fine("a lock lasts until the last process of a killed job has ended")
}

// Pause checks how a job with --failover is paused.
func Pause(context.Context) Result {
	if err := kernel.CheckTrace(); err != nil {
		return Limited("allow ptrace, or use the fence", "%v, so jobs pause by SIGSTOP, which a SIGCONT undoes for a moment", err)
	}
	return Fine("a job that is cut off pauses by ptrace, or else by SIGSTOP")
}

// Deadline checks that the timer of a job counts the time in which the host sleeps.
func Deadline(context.Context) Result {
	if kernel.TimerClock() != unix.CLOCK_BOOTTIME {
		return Limited("use Linux 3.15 or later", "after a sleep of this host, a job whose deadline has passed stops up to 0.25 s late")
	}
	return Fine("deadlines count the time in which this host sleeps")
}

// Deaths checks how well a node on this host can notice the end of a holder.
func Deaths(ctx context.Context) Result {
	inner, _ := procfs.Self.Status("NSpid")
	switch pidfds := PIDFD(ctx); {
	case inner == "":
		return Limited("use Linux 5.3 or later", "no NSpid in /proc, so a killed holder in a container may keep its lock until the container ends")
	case pidfds.State != StateFine:
		return Limited(pidfds.Do, "%s, so a killed holder's lock is free up to 0.5 s late", pidfds.Found)
	}
	return Fine("a node detects the end of a holder at once")
}

// Waits checks that lockersh can see whether a shell is waiting for it.
func Waits(context.Context) Result {
	if !kernel.ShowsWaits() {
		return Limited("give nested calls a --timeout, or use a kernel that has wchan",
			"no names in /proc/PID/wchan, so a nested call for the outer lock waits, and a subshell cannot use the hold of --for $$")
	}
	return Fine("a nested call for the outer lock fails instead of waiting")
}

// Signals checks that lockersh can see which signals its caller ignores, and which have reached the command.
func Signals(context.Context) Result {
	if !kernel.ShowsSignals() {
		return Limited("signal lockersh alone, and set traps inside the command",
			"no signal masks in /proc/PID/status, so a command gets a signal to its group twice, and may not ignore what its caller ignores")
	}
	return Fine("a command gets each signal once, and ignores what its caller ignores")
}

// Peers checks that the processes of a job can identify each other on a socket.
func Peers(context.Context) Result {
	if !sockowner.KnowsPeers() {
		return Limited("keep the variables LOCKER_* in the job's environment",
			"no SO_PEERCRED, so a nested call below sudo or env -i does not find its job")
	}
	return Fine("a nested call finds its job, even below sudo or env -i")
}

// Mounts checks that lockersh can tell a file on a file server from a local one.
func Mounts(context.Context) Result {
	if procfs.IsGVisor() {
		return Limited("run jobs that write shared files outside the sandbox",
			"gVisor hides the types of mounts, so lockersh cannot protect files on NFS")
	}
	return Fine("lockersh can see which files are on a file server")
}
