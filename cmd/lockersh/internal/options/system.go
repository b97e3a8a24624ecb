package options

import "fmt"

// checkSystem returns an error if an option cannot work correctly on an operating system. goos is a
// value of runtime.GOOS. hasPID means that the command line has --for.
//
// These are the reasons for its refusals on macOS and FreeBSD:
//
//   - --checkpoint and --checkpointable need CRIU, which runs only on Linux.
//   - --lease with a command and --failover need a helper that enforces them, which runs only on Linux.
//   - --for without --hold needs a node that detects the end of the process.
//   - --wait-all, --kill-rest, --exec, and --hold with a command must find all descendants of a command, which macOS
//     cannot do.
func checkSystem(goos string, r *raw, hasPID bool) error {
	if goos == "linux" || r.stdio && len(r.files) == 0 { // --stdio has no command to control
		return nil
	}
	system, mac := "FreeBSD", goos == "darwin"
	if mac {
		system = "macOS"
	}
	const orphans = "lockersh cannot find all processes that the command has started"
	var option, reason string
	switch {
	case len(r.files) > 0:
		option, reason = "--files", "lockersh knows only the caches of Linux"
	case r.checkpoint != "":
		option, reason = "--checkpoint", "it needs CRIU, which runs only on Linux"
	case r.checkpointable:
		option, reason = "--checkpointable", "it needs CRIU, which runs only on Linux"
	case r.failover.Seconds > 0:
		option, reason = "--failover", "the shepherd that pauses the command runs only on Linux"
	case r.docker.On:
		option, reason = "--docker", "its relay runs only on Linux"
	case r.lease > 0:
		option, reason = "--lease", "the shepherd that kills the command before the lease ends runs only on Linux"
	case hasPID && !r.release && r.hold == 0:
		option, reason = "--for without --hold", "no node on this host can detect the end of the process"
	case mac && r.waitAll:
		option, reason = "--wait-all", orphans
	case mac && r.killRest.on:
		option, reason = "--kill-rest", orphans
	case mac && r.exec:
		option, reason = "--exec", orphans
	case mac && r.hold > 0 && !hasPID && !r.release:
		option, reason = "--hold with a command", orphans+", so some could outlast the lock"
	default:
		return nil
	}
	return fmt.Errorf("%s does not work on %s: %s", option, system, reason)
}
