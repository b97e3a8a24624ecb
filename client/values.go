package client

import (
	"context"

	"github.com/lockerd/lockerd/internal/holding/locker"
)

// NoLimit is the HoldLimit of a lock that may be held for any length of time.
const NoLimit = locker.NoLimit

// Defaults of Options.
const (
	DefaultLock           = locker.DefaultLock // "lock"
	DefaultHoldLimit      = NoLimit
	DefaultConnectTries   = locker.DefaultConnectTries   // 3
	DefaultConnectDelay   = locker.DefaultConnectDelay   // 30 s
	DefaultConnectTimeout = locker.DefaultConnectTimeout // 5 s
	DefaultSocket         = locker.DefaultSocket         // "/var/locks/lockerd"
)

// Family says how servers are reached.
type Family = locker.Family

const (
	Auto = locker.Auto // UNIX if Port begins with a slash, INET if not
	INET = locker.INET // TCP
	UNIX = locker.UNIX // Port is a path; empty means DefaultSocket
)

// Causes of a loss, as servers name them.
const (
	CauseLimit     = locker.CauseLimit     // the hold limit has passed
	CauseLease     = locker.CauseLease     // the lease could not be renewed
	CauseBroken    = locker.CauseBroken    // a user broke the lock
	CauseProcess   = locker.CauseProcess   // the process that owned the lock has ended
	CauseSuspended = locker.CauseSuspended // the job was saved to disk, and the cluster keeps the lock for it
	CauseOwner     = locker.CauseOwner     // another request of the same owner released the lock
	CauseUnknown   = locker.CauseUnknown   // the servers say that the hold has ended, but not why

	CauseReplaced   = locker.CauseReplaced   // a newer request with Options.Replace has come
	CauseUnreserved = locker.CauseUnreserved // the reservation or job of Options.Ticket has ended
)

type (
	// Loss says how a hold ended without Unlock: its Cause, and By which user, if the server knows.
	Loss = locker.Loss
	// Amount is the part of one pool that a request takes. Take is the number of slots, where 0 means one. Slots is
	// the count of the pool, and may be 0 with a stored count.
	Amount = locker.Amount
	// Job tells the cluster how to judge a run, for lockctl jobs. Name names the work: see [JobName]. Reports promises
	// a call of [Locker.Finish]: if the hold ends in any other way, the run has failed.
	Job = locker.Job
	// Grant describes a hold by its Locks, Slots, Fence and ID. Options.Inside needs the last two.
	Grant = locker.Grant
	// Reservation is a hold without a process. It has a secret Ticket, its Locks and Slots, and a Fence.
	Reservation = locker.Reservation
	// HoldInfo is a hold in the cluster's table. It has the fields of Hold in package cluster/api.
	HoldInfo = locker.HoldInfo
	// Entry is a line of LockList, with a Lock and its Owner.
	Entry = locker.Entry
	// Health is the result of PingStatus. If it is OK, it names the Server and the time that it Took; otherwise it has
	// an Err. Status is a text for people and for Nagios, the same as in IPC::Locker.
	Health = locker.Health
	// A Process is a PID on a Host, which is a name or an address.
	Process = locker.Process
	// ProcessStatus has the Verdict about a process. With pidprobe.Unknown, Doubt says why nobody can answer, and what to do.
	ProcessStatus = locker.ProcessStatus
)

// FQDN returns the name by which the cluster knows this host.
var FQDN = locker.FQDN

// SplitHosts splits a list in the form of IPCLOCKER_HOST: hosts separated by colons, commas or
// blanks. A number after a host and a colon is the port of that host, so "a:b:1752" splits into "a" and
// "b:1752". An IPv6 address needs brackets if a colon separates it from another host or from its port.
// If the list contains the path of a UNIX socket, only colons separate hosts.
func SplitHosts(list string) []string { return locker.SplitHosts(list) }

// DefaultUser returns the owner that IPC::Locker uses by default: host_pid_USER. If USER is
// empty, the user's login name replaces it. Blanks in the name become underscores.
func DefaultUser(pid int) string { return locker.DefaultUser(pid) }

// Settle waits until the cluster has confirmed all withdrawals and releases that this process
// continues in the background. A program should call it before it exits after a failed Lock or
// Unlock. It returns at once if there are none, and returns the cause of ctx if ctx ends first.
func Settle(ctx context.Context) error { return locker.Settle(ctx) }

// ParseProcess reads [HOST:]PID. Without HOST, the process runs on defaultHost. An IPv6 address may
// have brackets.
func ParseProcess(text, defaultHost string) (Process, error) {
	return locker.ParseProcess(text, defaultHost)
}
