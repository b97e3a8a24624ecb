// Package client takes, keeps and releases locks of a lockerd cluster.
//
//	err := client.Do(ctx, "nightly", func(ctx context.Context, h *client.Hold) error {
//		return export(ctx, h.Fence()) // ctx ends if the lock is lost
//	})
//
// # What most programs need
//
// Most programs need only these 16 names. The first two take a lock for one function:
//
//   - [Do] waits for the lock, calls your function, and releases the lock. It finds the cluster in
//     the environment or in client.toml.
//   - [Hold.Fence] returns the fencing token, with which your database can refuse an earlier holder.
//
// Options change the request:
//
//   - [Try] does not wait for a busy lock.
//   - [Shared] takes a read lock.
//   - [Slots] takes one slot of a pool, which is a semaphore.
//   - [Lease] lets another host take the lock if this one is dead or cut off.
//   - [Once] runs a scheduled job on only one of the hosts that start it.
//   - [JobName] names the work of Do for lockctl jobs.
//
// Test the error with errors.Is:
//
//   - [ErrBusy] means that another holder has the lock.
//   - [ErrSkipped] means that another run of the schedule has done the work. If that run has failed,
//     you get another error.
//   - [ErrLost] means that the hold has ended before the work did.
//
// Use a client for another cluster, or for work that does not fit into one function:
//
//   - [NewClient] returns a client, which goroutines may share.
//   - [Client.Lock] waits for the lock, and returns the hold.
//   - [Hold.Context] ends if the lock is lost.
//   - [Hold.Unlock] releases the lock.
//   - [Client.Close] ends all waits and holds of the client.
//
// Package lockertest runs a real node inside a test.
//
// # What can go wrong, and what happens then
//
//   - A server does not answer within 250 ms: the client also tries the next one. The server that
//     answers comes first in the list from then on, and a server that fails goes to the end.
//   - A call fails or is cancelled: the client withdraws the request or releases the hold, and goes on
//     in the background until the cluster has confirmed that. [Settle] waits for it.
//   - The connection drops during a wait, or the node stops: the client repeats the request
//     at the next server, with the same request id. The request keeps its place in the queue.
//   - The connection drops while the lock is held: the hold stays. The client reconnects and
//     asks for the hold by its fence. If the hold has ended, the client reports the loss.
//   - The answer to Unlock is lost: the client sends the release again. Releasing twice is
//     harmless, because a release names the fence of its hold. If the hold has already ended, the
//     servers report why it ended. If the cause is a release, Unlock takes it for its own
//     first attempt, and succeeds. For any other cause, Unlock returns [ErrLost]. The servers remember the
//     cause only for a while, and not across a restart. If they have forgotten it, Unlock returns
//     [ErrUncertain].
//
// Invariant: the client reports a lock as held only after it has read a server's answer that
// says so. It relies on a lease only while the lease certainly lasts. The client measures the
// lease on its own clock, from the time when it sent the request that began the lease.
//
// # The API of IPC::Locker
//
// A [Locker] is for Go what IPC::Locker is for Perl. It has the [Options] of Perl, and most of a [Client]. Unlike in Perl, a hold
// has no time limit by default, and ends with its process.
// A Locker takes a lock for one owner. It can also take any one of several locks, or all of them
// at once. [Locker.Lock] waits for the lock, and [Locker.Unlock] releases it. [Locker.Lost] reports
// that the hold has ended without Unlock. [Locker.Fence] returns the hold's fence.
//
// # Reservations, questions and processes
//
//   - [Client.Reserve] takes a lock without a process, and returns a ticket for the option [Ticket].
//   - [Client.Holders], [Locker.Why] and [Locker.Table] show holders and waiters, without taking a lock.
//   - A [Barrier] waits for processes on any hosts to end.
//
// # Servers of IPC::Locker
//
// The client recognises these servers by their first answer, and does not use lockerd's protocol
// extensions with them. They have no shared locks, slots, leases or fences, and cannot take several
// locks at once. If the caller asks for one of these, the call returns [ErrUnsupported] before
// anything is locked. These servers do not report that a lock has been broken.
package client
