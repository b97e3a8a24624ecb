// Package request has the limits and the conflicts of a request for locks. The client, lockersh, the
// client port and the lock table all use it, so they give the same answers. The Python client follows
// the cases in testdata/cases.json.
//
// The lock table applies [Terms.Check] to old log entries too. So the package is as pure as the table,
// and Check must go on accepting every request that a release has accepted.
package request

import (
	"errors"
	"fmt"
)

// ErrGrantEnded is beside client.ErrRefused in the error of a request that was granted without an answer, and whose hold
// has been told to end since. For lockersh that is a loss. The libraries keep client.ErrLost for work that has run.
var ErrGrantEnded = errors.New("the hold had ended before its grant arrived")

// Limits of a request. Times are in milliseconds, and sizes in bytes.
const (
	MaxLocks    = 64
	MaxName     = 1024
	MaxReason   = 256
	MaxCommand  = 128
	MaxInside   = 16
	MaxPriority = 10_000
	MaxTake     = 4096 // slots, in all locks together
	MaxNotice   = 3_600_000
	MaxFailover = 7 * 24 * 3_600_000
	MaxSpan     = 3650 * 24 * 3_600_000 // of PreemptAfter and Seniority
	MinLease    = 2000                  // leaves time for an election between two renewals; also the shortest failover time
)

// Amount is the part of one pool that a request takes.
type Amount struct {
	Take  uint32 // the number of slots; 0 = the whole lock
	Count uint32 // the slots of the pool, unless the cluster has stored a count; 0 = not given
}

// Terms has the parts of a request that have a limit or a conflict.
type Terms struct {
	Locks            int // the number of different names
	All, Shared, Try bool
	Slots, Take      uint32   // for every lock
	Amounts          []Amount // one for each lock, or none
	Priority         int
	Inside           int // the number of inherited holds
	Newest, Replace  bool
	Retry            bool
	Reserve          bool // the request is for a reservation
	Guest            bool // the request has the ticket of a reservation or a job, or divides an outer hold
	Guests           bool // the hold gets a ticket, but is not a reservation

	Once, Notice, Lease, Failover uint64

	PreemptAfter, Seniority uint64
	Movable                 bool
}

// Check returns an error of one line if no cluster would accept the request.
func (t Terms) Check() error {
	err := t.checkLimits()
	if err != nil {
		return err
	}
	if text := t.conflict(); text != "" {
		return errors.New(text)
	}
	return nil
}

// CheckForClient is Check for a client that renews its hold by itself, and needs time for that.
func (t Terms) CheckForClient() error {
	switch {
	case t.Lease != 0 && t.Lease < MinLease:
		return fmt.Errorf("a lease of %d ms is too short, because an election may take longer: use at least %ds", t.Lease, MinLease/1000)
	case t.Failover != 0 && t.Failover < MinLease:
		return fmt.Errorf("a failover time of %d ms is out of range: use at least %ds", t.Failover, MinLease/1000)
	}
	return t.Check()
}

func (t Terms) checkLimits() error {
	switch {
	case t.Locks > MaxLocks:
		return fmt.Errorf("%d locks are named; at most %d are allowed", t.Locks, MaxLocks)
	case t.Priority < -MaxPriority || t.Priority > MaxPriority:
		return fmt.Errorf("priority %d is not between -%[2]d and %[2]d", t.Priority, MaxPriority)
	case t.Notice > MaxNotice:
		return fmt.Errorf("a notice of %d ms is too long; at most %d are allowed", t.Notice, MaxNotice)
	case t.Failover > MaxFailover:
		return fmt.Errorf("a failover time of %d ms is out of range: use at most a week", t.Failover)
	case max(t.PreemptAfter, t.Seniority) > MaxSpan:
		return errors.New("a least time to work or a seniority can be at most ten years")
	case t.Inside > MaxInside:
		return fmt.Errorf("%d inherited holds are named; at most %d are allowed", t.Inside, MaxInside)
	case t.taken() > MaxTake:
		return fmt.Errorf("%d slots are too many: a request can take at most %d slots", t.taken(), MaxTake)
	}
	return nil
}

// taken adds up Take over the locks that the request would get.
func (t Terms) taken() uint64 {
	n := uint64(t.Take)
	if t.All {
		n *= uint64(t.Locks)
	}
	for _, a := range t.Amounts {
		n += uint64(a.Take)
	}
	return n
}

// conflict describes the first combination of terms that has no meaning, or returns "".
func (t Terms) conflict() string {
	named := len(t.Amounts) > 0
	whole := !t.Shared && t.Slots == 0 && t.Take == 0 && !named
	switch {
	case t.Shared && t.Slots > 0:
		return "shared and slots exclude each other: either any number of holders can share the lock, or a limited number"
	case named && (t.Slots > 0 || t.Take > 0):
		return "an amount by name and a number of slots without a name exclude each other: give each number with its name"
	case named && (!t.All || len(t.Amounts) != t.Locks || t.taken() == 0):
		return "a request with amounts by name must take all its locks, and at least one slot"
	case t.Once != 0 && (t.Locks != 1 || !whole):
		return "a request to run once needs exactly one lock, in exclusive mode"
	case t.Once == 0 && t.Retry:
		return "a retry is allowed only in a request to run once"
	case t.Failover != 0 && t.Lease != 0:
		return "a lease and a failover time exclude each other"
	case t.Newest && t.Try:
		return "a request that drops older ones must wait for the lock"
	case t.Replace && (!t.Newest || t.Notice == 0):
		return "a request to replace a job must also drop older waiters, and needs a notice"
	case t.Replace && (!whole || !t.All && t.Locks > 1 || t.Once != 0):
		return "a request to replace a job must take all its locks in exclusive mode, and cannot run once"
	case (t.PreemptAfter != 0 || t.Movable) && t.Notice == 0:
		return "a request that gives way needs a notice"
	case (t.PreemptAfter != 0 || t.Movable) && (t.Once != 0 || t.Guest || t.Reserve && !t.Guests):
		return "a request that gives way cannot run once, be a reservation or run under another hold"
	case t.Guests && (t.Guest && t.Take == 0 && !named || t.Notice == 0):
		return "a request that admits guests needs a notice, and cannot be a guest itself unless it takes a part"
	case (t.Reserve && !t.Guests || t.Guest) && (t.Replace || t.Once != 0 || t.Shared):
		return "a request with a ticket cannot be shared, replace a job or run once"
	case t.Guest && (t.Slots > 0 && t.Take == 0 || t.Newest):
		return "a request under a reservation cannot drop older ones, and needs a number to take if it gives a count of slots"
	case t.Guest && t.Failover != 0 && t.Notice == 0:
		return "a failover time under a reservation needs a notice"
	}
	return ""
}
