// Package holdtime is the holder's side of time: when to renew a hold, and when to stop relying on it.
// It is pure. All times are readings of the holder's own clock, which counts from the boot of its host.
//
// # Why two jobs never work together
//
// The holder counts a term from the moment at which it sent a renewal. The table counts the same term
// from the later moment at which it applied that renewal. So the holder's term ends first, if both clocks
// run alike. The work stops a margin before that. The margin covers a slow clock, and the time to stop.
//
//	renewal     next                                  a lease:       a lease:  end of
//	was sent    renewal                               told to end    killed    the term
//	├───────────┼───────────────────────────────────────┼──────────────┼─────────┤
//	0           1/4                                     3/4            9/10      1
//	                                                    failover: paused
package holdtime

import (
	"cmp"
	"math"
	"time"
)

const (
	// Never is a time that does not come.
	Never = time.Duration(math.MaxInt64)

	// PingInterval is the longest time between two pings without a rest, and PingTimeout is the longest wait for an
	// answer. If a connection fails without an error, the holder notices that within their sum.
	PingInterval = 3 * time.Second
	PingTimeout  = 5 * time.Second

	// MaxRest is the longest time between two pings of a holder whose server allows it to rest.
	MaxRest = 10 * time.Second
	// Rests end at multiples of RestGrid on the wall clock. If the hosts' clocks agree, a server then wakes
	// once for many pings. Waking costs it more than answering.
	RestGrid = 250 * time.Millisecond
)

// Terms are the times that a holder has asked for. Zero means none. Lease and Failover exclude each other.
type Terms struct {
	Limit, Lease, Failover time.Duration
}

// Term returns how long a renewal lasts, or 0 if the hold needs none.
func (t Terms) Term() time.Duration { return cmp.Or(t.Lease, t.Failover) }

// Margin returns how long before the end of a term the work must have stopped.
func (t Terms) Margin() time.Duration { return max(t.Lease/10, t.Failover/4) }

// Deadline returns until when the work may go on after a renewal that was sent at the given time.
func (t Terms) Deadline(renewed time.Duration) time.Duration {
	if t.Term() == 0 {
		return Never
	}
	return renewed + t.Term() - t.Margin()
}

// LeaseGrace returns how long the work may take to end after it was told that its lease has run out.
// That time ends before the Deadline.
func (t Terms) LeaseGrace() time.Duration { return t.Lease / 10 }

// NextRenewal returns when a hold with Failover needs its next renewal. The pings in between cost the
// cluster no log entry. With a lease, each ping is a renewal.
//
// Renewals are due at multiples of their interval. So all jobs of a host renew in the same moment, and
// their node sends the renewals together.
func (t Terms) NextRenewal(renewed time.Duration) time.Duration {
	if t.Failover == 0 {
		return Never
	}
	interval := t.Failover / 4
	return renewed.Truncate(interval) + interval
}

// Pings returns the time from an answer to the next ping, and how long an answer may take.
func (t Terms) Pings() (interval, timeout time.Duration) {
	return t.within(PingInterval, 4), t.within(PingTimeout, 4)
}

// Rest returns the time between two pings for which a holder asks its server, or 0 if it needs the usual pings.
// A hold with Terms does, to renew in time and to notice a sleep of its host. Any other holder must only leave
// a hung server before a notice has passed.
func (t Terms) Rest(notice time.Duration) time.Duration {
	rest := min(cmp.Or(notice/2, MaxRest), MaxRest)
	if t != (Terms{}) || rest <= PingInterval {
		return 0
	}
	return rest
}

// OnRestGrid shortens a rest that begins at a time of the wall clock, so that it ends on the RestGrid.
func OnRestGrid(wall, rest time.Duration) time.Duration { return rest - (wall+rest)%RestGrid }

// HomePatience shortens the wait for the node of the holder's own host, so that other servers can be
// tried before the next renewal.
func (t Terms) HomePatience(usual time.Duration) time.Duration { return t.within(usual, 8) }

// RetryPause shortens the pause between two tries to reconnect.
func (t Terms) RetryPause(usual time.Duration) time.Duration { return t.within(usual, 16) }

// within returns d, but at most one of n parts of the term.
func (t Terms) within(d, n time.Duration) time.Duration {
	if t.Term() == 0 {
		return d
	}
	return min(d, t.Term()/n)
}

// RenewsAtGrant reports whether a new hold needs a renewal before its work begins. The term began at an
// unknown moment between the request and its answer, so without that renewal the holder counts it from the request.
//
// A waiter with Failover does so if it has waited for less than the time between two renewals, which saves the hand-over a
// commit. A waiter with a Limit does not, because the limit counts from the same moment, and would include the wait.
func (t Terms) RenewsAtGrant(queued bool, answeredAfter time.Duration) bool {
	if queued {
		shortWait := t.Limit == 0 && answeredAfter < t.Failover/4
		return t.Term() > 0 && !shortWait
	}
	return t.Term() > 0 && answeredAfter > t.Term()/2
}

// RenewsAtTakeover returns how long a process that takes a hold over may try to renew it, before it relies
// on the hold. The result is 0 if a hold of this age needs no such renewal.
func (t Terms) RenewsAtTakeover(age time.Duration) time.Duration {
	if age <= t.Lease/4 {
		return 0
	}
	return t.Lease / 2
}

// LimitEnd returns when a hold that was granted at the given time reaches its Limit.
func (t Terms) LimitEnd(granted time.Duration) time.Duration {
	if t.Limit == 0 || granted > Never-t.Limit {
		return Never
	}
	return granted + t.Limit
}

// LeaseEnd returns when the holder must report the loss of its lease, unless it has renewed it.
// The cluster may be unable to tell the holder.
func (t Terms) LeaseEnd(renewed time.Duration) time.Duration {
	if t.Lease == 0 {
		return Never
	}
	return renewed + t.Lease - t.Lease/4
}
