package keep

import (
	"context"
	"sync"
	"time"

	"github.com/lockerd/lockerd/internal/holding/locker"
)

// gatherPatience is how long a job tries to take or to release the hold of gather. Signals wait meanwhile.
const gatherPatience = time.Second

// gather carries holder.Request.Gather out. If the lock is free, it takes a hold under which nothing runs, and
// sleeps. That hold ends when the job's own request is queued too, or at the call of end.
func (c *CommandCall) gather(ctx context.Context, request *locker.Options, d time.Duration) (end func(), failure *Failure) {
	end = func() {}
	allMayRun := request.Shared && len(request.Amounts) == 0
	if d == 0 || allMayRun {
		return end, nil
	}
	asking, cancel := context.WithTimeout(ctx, gatherPatience)
	defer cancel()
	l, err := locker.Acquire(asking, idleRequest(*request, 2*d))
	if err != nil { // a busy lock gathers its waiters by itself, and the job's own request reports any other error
		return end, nil
	}
	end = sync.OnceFunc(func() {
		ctx, cancel := context.WithTimeout(ctx, gatherPatience)
		defer cancel()
		_ = l.Undo(ctx) // otherwise its limit ends the hold
		_ = l.Close()
	})
	place := request.Hooks.Place
	request.Hooks.Place = func(n int) {
		end()
		if place != nil {
			place(n)
		}
	}
	if request.WaitLimit > 0 {
		request.WaitLimit -= d
	}
	return end, c.Sleep(d)
}

// idleRequest asks for the same locks as o, without waiting. Its hold is no run, and displaces no job.
// The Reason keeps it from a server of IPC::Locker, which would take its release for that of the job.
func idleRequest(o locker.Options, limit time.Duration) locker.Options {
	return locker.Options{
		Hosts: o.Hosts, Port: o.Port, Family: o.Family, KeyFile: o.KeyFile, TLS: o.TLS, Dial: o.Dial, Simulated: o.Simulated,
		Locks: o.Locks, All: o.All, Shared: o.Shared, Slots: o.Slots, Take: o.Take, Amounts: o.Amounts,
		Ticket: o.Ticket, Divide: o.Divide, Inside: o.Inside, User: o.User, PID: o.PID,
		Try: true, ConnectTries: 1, Autounlock: true, KeepOnClose: true, HoldLimit: limit,
		Reason: "the jobs that lacked tasks return to their places",
	}
}
