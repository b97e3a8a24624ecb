package fsm

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/lockerd/lockerd/internal/rules/ident"
)

const (
	// maxPauses leaves room to drain every host of a large farm.
	maxPauses = 8192

	// maxPrefixes is lower, because every request is compared with every paused prefix.
	maxPrefixes = 64

	// MaxPauseReason is the greatest length of the reason of a pause, in bytes.
	MaxPauseReason = 256

	leastPause = 5 // the smallest size of an encoded pause, in bytes
)

// Scope says what the name of a pause means.
type Scope uint8

const (
	ScopePrefix Scope = iota // all locks whose names begin with this name; "" means all locks
	ScopeLock                // one lock
	ScopeHost                // all requests of processes on this host and in its containers; the name has no upper-case ASCII letters
	ScopeSlot                // one slot of a lock; only in [Paused], where [PauseSlots] puts it
)

func (s Scope) String() string { return word(int(s), "prefix", "lock", "host", "slot") }

// Placeholders for Result.Owner. The result of an Acquire has one if nobody holds the requested
// locks, but a pause prevents the grant. Settling is the pause after [Machine.Recover].
const (
	OwnerPaused   = "(paused)"
	OwnerDrained  = "(drained)"
	OwnerSettling = "(settling)"
)

// Pause stops new grants, until an [Unpause] with the same Scope and Name. The result is Done. If
// the pause exists already, it stays as it is, apart from Paused.Computer. The result is Refused if there are too many pauses,
// or if the cluster's format is below [FormatPauses].
//
// A server that does not know FormatPauses stops when it reads Pause or Unpause. So a node must
// check the format before it proposes one of them.
type Pause struct {
	Scope  Scope
	Name   string
	By     string // By and Reason are only for people to read
	Reason string
}

// Unpause ends a pause. The result is NotHeld if there is no such pause.
type Unpause struct {
	Scope Scope
	Name  string
}

func (Pause) kind() byte   { return kindPause }
func (Unpause) kind() byte { return kindUnpause }

// Paused is a pause that is in effect.
type Paused struct {
	Pause
	Since Millis
	Slot  uint32 `json:",omitempty"` // only with ScopeSlot

	// Computer is the machine that had the name of a drained host: see [Machine.InheritedDrains]. It is zero while
	// that is not known, and affects no grant.
	Computer Computer `json:",omitzero"`
}

func (p Paused) compare(q Paused) int {
	return cmp.Or(cmp.Compare(p.Scope, q.Scope), cmp.Compare(p.Name, q.Name), cmp.Compare(p.Slot, q.Slot))
}

func (p *Paused) fields(f *fields) {
	boundedField(f, &p.Scope, ScopeSlot, "scope")
	f.text(&p.Name, max(MaxName, MaxHost), "name of a pause")
	f.text(&p.By, MaxOwner, "user name")
	f.text(&p.Reason, MaxPauseReason, "reason")
	numberField(f, &p.Since)
	if p.Scope == ScopeSlot {
		boundedField(f, &p.Slot, MaxSlots-1, "slot number")
	}
}

func (p Paused) validate() error {
	if p.Scope == ScopeSlot {
		return PauseSlots{PoolSlots{p.Name, []uint32{p.Slot}}, p.By, p.Reason}.validate()
	}
	return p.Pause.validate()
}

func (c Pause) validate() error {
	return cmp.Or(
		Unpause{c.Scope, c.Name}.validate(),
		checkText("user name", c.By, MaxOwner), checkText("reason", c.Reason, MaxPauseReason),
	)
}

func (c Unpause) validate() error {
	switch {
	case c.Scope > ScopeHost:
		return fmt.Errorf("scope %d is not known", c.Scope)
	case c.Scope == ScopePrefix && c.Name == "":
		return nil
	case c.Scope != ScopeHost:
		return checkName(c.Name)
	case c.Name == "" || c.Name != LowerHost(c.Name):
		return errors.New("the name of a host must be in lower case, and not empty")
	}
	return checkText("host name", c.Name, MaxHost)
}

// LowerHost returns a host's name in lower case. It changes only ASCII letters, as DNS does (RFC 4343).
func LowerHost(host string) string { return ident.LowerHost(host) }

// Pauses is a list of pauses, sorted by scope, name and slot. A list is never changed, so
// snapshots share it with the table.
type Pauses []Paused

func (p Pauses) find(scope Scope, name string) (int, bool) {
	return slices.BinarySearchFunc(p, name, func(v Paused, name string) int {
		return cmp.Or(cmp.Compare(v.Scope, scope), cmp.Compare(v.Name, name))
	})
}

// Covering returns the indexes of all pauses that cover one of the locks, or the host. Clients
// name their host with or without its domain, so "n1" and "n1.example.com" count as the same
// host. But "n1.a.example" and "n1.b.example" are different hosts. The pause of a slot covers no lock.
func (p Pauses) Covering(locks []string, host string) (found []int) {
	if len(p) == 0 {
		return nil
	}
	exact := func(scope Scope, name string) {
		if i, ok := p.find(scope, name); ok {
			found = append(found, i)
		}
	}
	for i := 0; i < len(p) && p[i].Scope == ScopePrefix; i++ {
		if slices.ContainsFunc(locks, func(name string) bool { return strings.HasPrefix(name, p[i].Name) }) {
			found = append(found, i)
		}
	}
	for _, name := range locks {
		exact(ScopeLock, name)
	}
	if host == "" {
		return found
	}
	host = LowerHost(host)
	exact(ScopeHost, host)
	if short, _, qualified := strings.Cut(host, "."); qualified {
		exact(ScopeHost, short)
		return found
	}
	for i, _ := p.find(ScopeHost, host+"."); i < len(p) && p[i].Scope == ScopeHost && strings.HasPrefix(p[i].Name, host+"."); i++ {
		found = append(found, i)
	}
	return found
}

// Pauses returns the pauses that are in effect.
func (m *Machine) Pauses() Pauses { return m.pauses }

// paused reports whether this lock is paused, or the table is still settling after a Recover.
func (m *Machine) paused(name string) bool {
	return m.settled != 0 || len(m.pauses) > 0 && m.pauses.Covering([]string{name}, "") != nil
}

// drained reports whether the host of this process is drained.
func (m *Machine) drained(p Process) bool { return m.sites.drains(m.pauses, p.Origin()) }

// pauseOwner returns OwnerSettling, OwnerDrained or OwnerPaused if a pause applies to a request.
// Otherwise it returns "".
func (m *Machine) pauseOwner(locks []string, p Process) string {
	switch {
	case m.settled != 0:
		return OwnerSettling
	case m.drained(p):
		return OwnerDrained
	case slices.ContainsFunc(locks, m.paused):
		return OwnerPaused
	}
	return ""
}

func (m *Machine) pause(c Pause) Result {
	if m.format < FormatPauses {
		return refused(fmt.Sprintf("cannot pause: the cluster uses format %d, and pauses need format %d; upgrade all nodes first", m.format, FormatPauses))
	}
	i, found := m.pauses.find(c.Scope, c.Name)
	prefixes, _ := m.pauses.find(ScopeLock, "") // prefixes sort first, so this index is their count
	switch {
	case found:
		m.noteDrained(i)
		return Result{}
	case len(m.pauses) >= maxPauses:
		return refused(fmt.Sprintf("cannot pause: there are %d pauses already; resume some first", maxPauses))
	case c.Scope == ScopePrefix && prefixes >= maxPrefixes:
		return refused(fmt.Sprintf("cannot pause: %d prefixes are paused already; resume some first", maxPrefixes))
	}
	m.pauses = slices.Concat(m.pauses[:i], Pauses{{Pause: c, Since: m.now}}, m.pauses[i:])
	m.noteDrained(i)
	m.beginDrain(m.originsUnder(m.pauses[i : i+1]))
	if m.preemptible > 0 { // a waiter that has counted on a paused lock may need room in another one
		for _, l := range m.queuesUnder(Unpause{c.Scope, c.Name}) {
			m.press(l)
		}
	}
	m.grantWaiters()
	return Result{}
}

func (m *Machine) unpause(c Unpause) Result {
	i, found := m.pauses.find(c.Scope, c.Name)
	if !found {
		return Result{Code: NotHeld}
	}
	ended := m.pauses[i : i+1]
	m.pauses = slices.Concat(m.pauses[:i], m.pauses[i+1:])
	m.endDrain(m.originsUnder(ended))
	for _, l := range m.queuesUnder(c) {
		m.markDirty(l)
	}
	m.grantWaiters()
	return Result{}
}

// originsUnder returns the origins that one pause drains.
func (m *Machine) originsUnder(one Pauses) []Origin {
	if one[0].Scope != ScopeHost {
		return nil
	}
	return m.FindOrigins(func(o Origin) bool { return m.sites.drains(one, o) })
}

// beginDrain passes over the waiters of origins that are drained now. The caller must call grantWaiters.
func (m *Machine) beginDrain(origins []Origin) {
	drained := m.waitersFrom(origins, func(*claim) bool { return true })
	m.revisit(drained...)
	m.passOverParts(drained...)
	m.passOver(slices.DeleteFunc(drained, func(c *claim) bool { return c.aside })...)
}

// endDrain is the reverse of beginDrain, for the waiters that nothing else keeps aside.
func (m *Machine) endDrain(origins []Origin) {
	m.revisit(m.waitersFrom(origins, func(c *claim) bool { return c.passedOver })...)
	m.requeue(m.waitersFrom(origins, func(c *claim) bool { return c.aside && !m.belongsAside(c.wait) })...)
	m.requeueParts(m.returningParts(m.waitersFrom(origins, func(c *claim) bool { return c.absent })...))
}

// waitersFrom is like waiters, but looks only at some origins.
func (m *Machine) waitersFrom(origins []Origin, pick func(*claim) bool) []*claim {
	return slices.DeleteFunc(m.claimsFrom(origins), func(c *claim) bool { return c.wait == nil || !pick(c) })
}

// queuesUnder returns the locks whose queues a pause of names has stopped, sorted.
func (m *Machine) queuesUnder(c Unpause) (list []*lock) {
	if l := m.locks.get(c.Name); c.Scope == ScopeLock && l != nil {
		return []*lock{l}
	}
	if c.Scope != ScopePrefix {
		return nil
	}
	for l := range m.locks.unordered() {
		if l.queue.n > 0 && strings.HasPrefix(l.name, c.Name) {
			list = append(list, l)
		}
	}
	slices.SortFunc(list, func(a, b *lock) int { return strings.Compare(a.name, b.name) })
	return list
}

// waiters returns the waiters that pick chooses, sorted by ticket.
func (m *Machine) waiters(pick func(*claim) bool) []*claim {
	var list []*claim
	for _, c := range m.waits.claims {
		if pick(c) {
			list = append(list, c)
		}
	}
	slices.SortFunc(list, byAge)
	return list
}

// markQueuesDirty makes grantWaiters check every lock that has a queue.
func (m *Machine) markQueuesDirty() {
	for _, c := range m.waits.claims {
		m.markAllDirty(c)
	}
}

// appendPauses writes the section of a snapshot that format 4 added.
func (s *Snapshot) appendPauses(b []byte) []byte {
	if s.format < FormatPauses {
		return b
	}
	b = appendUvarints(b, s.floor, uint64(s.settled), uint64(len(s.pauses)))
	for _, p := range s.pauses {
		b = appendFields(b, p, (*Paused).fields)
		if p.hasComputer(s.format) {
			b = appendFields(b, p.Computer, (*Computer).drainFields)
		}
	}
	return b
}

func (r *reader) pauses(m *Machine) {
	if m.format < FormatPauses {
		return
	}
	m.floor, m.settled = r.uvarint(), r.millis()
	for range r.count(maxPauses, leastPause, "pauses") {
		p := readFields(r, (*Paused).fields)
		if p.hasComputer(m.format) {
			p.Computer = readFields(r, (*Computer).drainFields)
		}
		m.pauses = append(m.pauses, p)
	}
	m.stops = m.pauses.stops()
}

func (m *Machine) checkPauses() error {
	prefixes, _ := m.pauses.find(ScopeLock, "")
	recovered := m.settled != 0 || m.floor != 0
	switch {
	case len(m.pauses) > maxPauses || prefixes > maxPrefixes:
		return fmt.Errorf("I20: there are too many pauses: %d, with %d prefixes", len(m.pauses), prefixes)
	case m.format < FormatPauses && (len(m.pauses) > 0 || recovered):
		return fmt.Errorf("I20: a table of format %d has pauses, or was recovered", m.format)
	case m.format < FormatSlotPauses && len(m.stops) > 0:
		return fmt.Errorf("I20: a table of format %d has stopped slots", m.format)
	case m.settled != 0 && m.settled <= m.now:
		return fmt.Errorf("I20: the table should have settled at %d", m.settled)
	case m.floor > min(uint64(m.fence), uint64(m.ticket), uint64(m.incarnation)):
		return fmt.Errorf("I20: a counter is below the floor %d of the recovery", m.floor)
	}
	for i, p := range m.pauses {
		if err := p.validate(); err != nil {
			return fmt.Errorf("I20: %w", err)
		}
		if p.Computer != (Computer{}) && !p.hasComputer(m.format) {
			return fmt.Errorf("I20: the pause of %s cannot have a computer", brief(p.Name))
		}
		if i > 0 && m.pauses[i-1].compare(p) >= 0 || p.Since > m.now {
			return fmt.Errorf("I20: the pause of %s is repeated, out of order or in the future", brief(p.Name))
		}
	}
	return m.checkBarred()
}
