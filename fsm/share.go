package fsm

import (
	"fmt"
	"slices"

	"github.com/lockerd/lockerd/fsm/internal/runs"
	"github.com/lockerd/lockerd/fsm/internal/wire"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/rules/share"
)

func (m *Machine) setMemory(c schema.SetMemory) schema.Result {
	if m.memory == 0 {
		m.histories.AssignUsers()
	}
	m.memory = int64(c.Bytes)
	return schema.Result{}
}

// Memory returns the number of the latest [schema.SetMemory], or 0.
func (m *View) Memory() int64 { return m.memory }

// These estimates of the memory that a claim takes beside its texts and slot numbers are in bytes. They decide
// which requests are refused, so a change needs a new format.
const (
	holdSize     = 700
	waitSize     = 900
	heldNameSize = 150
	waitNameSize = 400 // a lock with a waiter has a lockExtra of its own
	outerSize    = 100
)

func namesSize(names []string, each int) (n int) {
	for _, name := range names {
		n += each + len(name)
	}
	return n
}

func sizeOfHold(h *schema.Hold) int64 {
	n := holdSize + len(h.Owner) + len(h.Call.Name) + len(h.Command) + namesSize(h.Locks, heldNameSize)
	if h.Detail != nil {
		n += len(h.Detail.Reason) + 4*len(h.Detail.Numbers) + namesSize(h.Detail.Alternatives, 16)
	}
	return int64(n)
}

// sizeOfRequest is the size of the request's waiter. It includes the slots, so the hold that follows is no larger.
func sizeOfRequest(a *schema.Acquire) int64 {
	n := int64(waitSize + len(a.Owner) + len(a.Call.Name) + len(a.Command) + namesSize(a.Locks, waitNameSize) + outerSize*(len(a.Inside)+len(a.Ancestors)))
	if a.Terms != nil {
		n += int64(len(a.Terms.Reason)) + 4*int64(min(a.Terms.Take, schema.MaxTake))
	}
	for _, v := range a.Amounts {
		n += 4 * int64(min(v.Take, schema.MaxTake))
	}
	return n
}

// countShare adds a claim to its user's count if n is 1, and removes it if n is -1.
func (m *Machine) countShare(c *claim, n int) {
	if c.hold != nil {
		m.held.Add(c.hold.UserName(), int64(n)*sizeOfHold(c.hold))
	} else {
		m.waiting.Add(c.wait.Request.UserName(), int64(n)*sizeOfRequest(&c.wait.Request))
	}
}

// continuesJob reports whether a request belongs to work that has begun: it comes from a running job, or from
// a client that has lost its place.
func continuesJob(a *schema.Acquire) bool {
	fromRunningJob := a.Parent() != 0 || len(a.Inside) > 0
	hasLostPlace := a.Block && a.Turn > 1
	return fromRunningJob || hasLostPlace
}

// overShare returns the reason to refuse a request that would add a claim, or "". A request that would wait also
// needs room for its hold, because a grant is never refused.
func (m *Machine) overShare(a *schema.Acquire, returned bool) string {
	if m.memory == 0 {
		return ""
	}
	size := sizeOfRequest(a)
	fits := func(counts *share.Counts, table string) bool {
		switch bound := share.Bound(table, m.memory); {
		case counts.Roomy(size, bound):
			return true
		case returned || continuesJob(a):
			return counts.FitsReserve(a.UserName(), size, bound)
		default:
			return counts.Fits(a.UserName(), size, bound)
		}
	}
	switch {
	case !fits(&m.held, share.Holds):
		return m.held.Refusal(share.Holds, a.UserName(), "release some")
	case a.Block && !fits(&m.waiting, share.Waiters) && m.mayWait(a):
		return m.waiting.Refusal(share.Waiters, a.UserName(), "queue fewer jobs at a time")
	}
	return ""
}

// mayWait reports false if a request is granted at once.
func (m *Machine) mayWait(a *schema.Acquire) bool {
	if a.Parent() != 0 {
		return a.Divides()
	}
	next := schema.Wait{QueueNumber: m.queueNumber + 1, Since: m.now, Missed: m.clock.Missed(), Request: *a}
	m.admitOrDefer(&next)
	return m.grantable(&next, schema.ContactForfeit) == nil
}

// Fills says how full the tables are that users share. It is empty without a [schema.SetMemory]. For now, see [View.Usage].
func (m *View) Fills(now schema.Millis) []share.Fill {
	if m.memory == 0 {
		return nil
	}
	var schedules share.Counts
	needed := m.runTxn().Needed(now)
	for _, h := range needed {
		schedules.Add(h.User, h.Weight())
	}
	ofClaim := func(c *claim) (user, lock string) {
		if c.hold != nil {
			return c.hold.UserName(), c.hold.Locks[0]
		}
		return c.wait.Request.UserName(), c.wait.Request.Locks[0]
	}
	fill := func(counts *share.Counts, table string) share.Fill {
		return counts.Fill(table, share.Bound(table, m.memory))
	}
	return []share.Fill{
		withPrefix(fill(&m.held, share.Holds), m.holds.claims, ofClaim),
		withPrefix(fill(&m.waiting, share.Waiters), m.waits.claims, ofClaim),
		withPrefix(fill(&schedules, share.Schedules), needed, func(h *runs.History) (user, lock string) { return h.User, h.Lock }),
	}
}

// prefixSample is the number of entries from which withPrefix draws its conclusion.
const prefixSample = 2048

// withPrefix adds the prefix to a warning: of the user's entries, or of all if no single user is the cause.
func withPrefix[T any](f share.Fill, entries []T, describe func(T) (user, lock string)) share.Fill {
	if !f.Warns() {
		return f
	}
	var locks []string
	for some := range slices.Chunk(entries, len(entries)/prefixSample+1) {
		user, lock := describe(some[0])
		if user == f.User || !f.ShareIsNearlyFull() {
			locks = append(locks, lock)
		}
	}
	f.Prefix = share.Prefix(locks)
	return f
}

func (m checker) checkShares() error {
	var counted Machine
	for _, c := range slices.Concat(m.holds.claims, m.waits.claims) {
		counted.countShare(c, 1)
	}
	if !m.held.Equal(&counted.held) || !m.waiting.Equal(&counted.waiting) || !m.histories.CountsAgree() {
		return fmt.Errorf("I8: the counts of the users are wrong: the holds take %d bytes, and the waiters %d", counted.held.Total(), counted.waiting.Total())
	}
	return nil
}

func (s *Snapshot) appendMemory(b []byte) []byte {
	if s.format < schema.FormatShares {
		return b
	}
	return wire.AppendUvarints(b, uint64(s.memory), uint64(s.nextSweep))
}

func readMemory(r *wire.Reader, m *Machine) {
	if m.format >= schema.FormatShares {
		m.memory, m.histories.NextSweep = int64(r.UpTo(schema.MaxMemory, "memory")), schema.ReadMillis(r)
	}
}
