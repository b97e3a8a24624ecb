package explain

import "github.com/lockerd/lockerd/cluster/api"

// For lockctl expect, a holder counts as running if all of these are true:
//
//   - Its standing is watched or renewed.
//   - It has not been told to end, as by a break.
//   - Its command still runs. Or its command has succeeded, and has left processes under --wait-all, or containers under
//     --docker.
//
// A waiter counts as a standby if it has the option --standby. A standby does not count in these cases:
//
//   - Its host is drained or silent, or its node is disconnected.
//   - A grant stop or stopped slots keep it from a lock that it needs.
//   - It also needs a lock that another job has.

// NotRunning says why the job of a hold is not known to run. Its advice names only the given lock, because lock
// rules may hide the hold's other locks.
func NotRunning(h api.Hold, lock string) string {
	h.Lock = lock
	switch {
	case h.Reserved:
		return "it is a reservation"
	case h.NeedsPerson || h.Doubt != nil || h.ReturnIn > 0:
		return Doubt(h).String()
	case !runsCommand(h):
		return "its command has ended, but the lock is kept by " + Name(h.KeptBy)
	case h.Ending != nil || h.Standing == api.StandingEnding:
		return "its hold is ending"
	case h.Lease != 0 || h.Failover != 0:
		return "nothing shows that its job still runs; see lockctl why " + Argument(lock)
	}
	return "nothing watches its holder; give it a lease or a failover time"
}
