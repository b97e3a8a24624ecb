package holder

import (
	"time"

	"github.com/lockerd/lockerd/internal/rules/holdtime"
)

// A Deadline turns the renewals of a hold into the time until which its job may work. At that time the
// shepherd pauses a job with failover, and kills a job with a lease: see package jobtree.
//
// It is apart from the [Holder] for two reasons. The first deadline must be set before the job starts.
// And a renewal must never wait for the Holder's driver, which may be waiting for a container engine.
//
// Each process that renews the hold has its own Deadline, and calls it from the hooks of its client.
// All times are on the clock of package holdtime.
type Deadline struct {
	times holdtime.Terms
	// pinned is the pin in the latest renewal that was sent. The client has only one renewal under way,
	// so this is also the pin that the next answer confirms.
	pinned bool
}

// An Extension moves the deadline of the job's processes and containers forward.
type Extension struct {
	Until time.Duration
	// Pinned says that the cluster knows that the job cannot be paused, and keeps the lock after the deadline.
	Pinned bool
}

// NewDeadline returns the Deadline of a process that has not renewed the hold yet.
func NewDeadline(t Terms) *Deadline {
	return &Deadline{times: holdtime.Terms{Lease: t.Lease, Failover: t.Failover}}
}

// ShepherdExtends reports whether the shepherd's renewals move the deadline too. They do not with a lease,
// so such a job outlasts lockersh by less than one lease.
func (t Terms) ShepherdExtends() bool { return t.Failover > 0 }

// Granted returns the first deadline of a hold whose term began at the given time. It returns false if
// the job has no deadline.
func (d *Deadline) Granted(since time.Duration) (Extension, bool) {
	if d.times.Term() == 0 {
		return Extension{}, false
	}
	return d.Renewed(since + d.times.Term()), true
}

// Renewed returns the deadline after the cluster has confirmed a term that ends at the given time. The
// job stops a margin before that end, because the cluster may then give the lock away.
func (d *Deadline) Renewed(termEnd time.Duration) Extension {
	return Extension{Until: d.times.Deadline(termEnd - d.times.Term()), Pinned: d.pinned}
}

// Reporting notes the pin that the next renewal will carry. If it returns true, the caller must take the
// pin off the present deadline before that renewal is sent: the cluster may act on a renewal whose answer
// is lost.
func (d *Deadline) Reporting(pinned bool) (unpin bool) {
	d.pinned = pinned
	return !pinned
}
