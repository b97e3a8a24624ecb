package schema

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/lockerd/lockerd/fsm/internal/wire"
	"github.com/lockerd/lockerd/internal/rules/ident"
)

// This file has the pauses, which stop new grants for a lock, a prefix, a host or a slot. See Pauses in the comment of
// package fsm.

// A drain belongs to a name, and clouds give the name of an old host to a new one. So a drain remembers its
// computer, and people can be told when another one has inherited it.

// FormatDrainedComputers is the first format with Paused.Computer.
const FormatDrainedComputers = 12

// HasComputer reports whether a snapshot of this format stores the field Computer of p.
func (p Paused) HasComputer(format uint64) bool {
	return p.Scope == ScopeHost && format >= FormatDrainedComputers
}

// SparesSteps reports whether p is a drain, or the pause of all locks.
func (p Paused) SparesSteps() bool {
	return p.Scope == ScopeHost || p.Scope == ScopePrefix && p.Name == ""
}

// HasFence is like HasComputer, for the field Fence.
func (p Paused) HasFence(format uint64) bool { return p.SparesSteps() && format >= FormatAncestors }

// DrainFields leaves out the address, which says nothing about a machine.
func (c *Computer) DrainFields(f *wire.Fields) {
	f.Text(&c.System, MaxHost, "system of a drained host")
	f.Text(&c.Cards, MaxHost, "cards of a drained host")
}

const (
	// MaxPauses leaves room to drain every host of a large farm.
	MaxPauses = 8192

	// MaxPrefixes is lower, because every request is compared with every paused prefix.
	MaxPrefixes = 64

	// MaxPauseReason is the greatest length of the reason of a pause, in bytes.
	MaxPauseReason = 256

	LeastPause = 5 // the smallest size of an encoded pause, in bytes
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
// locks, but a pause prevents the grant. Settling is the pause after fsm.Machine.Recover.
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

func (Pause) kind() byte { return kindPause }

func (Unpause) kind() byte { return kindUnpause }

// Paused is a pause that is in effect.
type Paused struct {
	Pause
	Since Millis
	Slot  uint32 `json:",omitempty"` // only with ScopeSlot
	Fence Fence  `json:",omitempty"` // the latest one at its begin; only with SparesSteps, and from [FormatAncestors] on

	// Computer is the machine that had the name of a drained host: see fsm.View.InheritedDrains. It is zero while
	// that is not known, and affects no grant.
	Computer Computer `json:",omitzero"`
}

// Compare orders pauses by scope, name and slot.
func (p Paused) Compare(q Paused) int {
	return cmp.Or(cmp.Compare(p.Scope, q.Scope), cmp.Compare(p.Name, q.Name), cmp.Compare(p.Slot, q.Slot))
}

// Fields lists the fields that every format stores.
func (p *Paused) Fields(f *wire.Fields) {
	wire.BoundedField(f, &p.Scope, ScopeSlot, "scope")
	f.Text(&p.Name, max(MaxName, MaxHost), "name of a pause")
	f.Text(&p.By, MaxOwner, "user name")
	f.Text(&p.Reason, MaxPauseReason, "reason")
	wire.NumberField(f, &p.Since)
	if p.Scope == ScopeSlot {
		wire.BoundedField(f, &p.Slot, MaxSlots-1, "slot number")
	}
}

// Validate checks the pause like the command that has made it.
func (p Paused) Validate() error {
	if p.Scope == ScopeSlot {
		return PauseSlots{PoolSlots{p.Name, []uint32{p.Slot}}, p.By, p.Reason}.validate()
	}
	return p.Pause.validate()
}

func (c Pause) validate() error {
	return cmp.Or(
		Unpause{c.Scope, c.Name}.validate(),
		wire.CheckText("user name", c.By, MaxOwner), wire.CheckText("reason", c.Reason, MaxPauseReason),
	)
}

func (c Unpause) validate() error {
	switch {
	case c.Scope > ScopeHost:
		return fmt.Errorf("scope %d is not known", c.Scope)
	case c.Scope == ScopePrefix && c.Name == "":
		return nil
	case c.Scope != ScopeHost:
		return CheckName(c.Name)
	case c.Name == "" || c.Name != LowerHost(c.Name):
		return errors.New("the name of a host must be in lower case, and not empty")
	}
	return wire.CheckText("host name", c.Name, MaxHost)
}

// LowerHost returns a host's name in lower case. It changes only ASCII letters, as DNS does (RFC 4343).
func LowerHost(host string) string { return ident.LowerHost(host) }

// Pauses is a list of pauses, sorted by scope, name and slot. A list is never changed, so
// snapshots share it with the table.
type Pauses []Paused

// Find returns the position of the first pause with this scope and name, and whether there is one.
func (p Pauses) Find(scope Scope, name string) (int, bool) {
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
		if i, ok := p.Find(scope, name); ok {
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
	for i, _ := p.Find(ScopeHost, host+"."); i < len(p) && p[i].Scope == ScopeHost && strings.HasPrefix(p[i].Name, host+"."); i++ {
		found = append(found, i)
	}
	return found
}

// FormatSlotPauses is the first format in which single slots can be stopped.
const FormatSlotPauses = 10

// PoolSlots names some slots of one lock.
type PoolSlots struct {
	Lock  string
	Slots []uint32 // rising; at least one, and at most MaxTake
}

// PauseSlots stops new grants of some slots. Each slot gets a pause of [ScopeSlot], unless it has one. The result
// is Refused if there are too many pauses, or if a slot is beyond the stored count and not held.
type PauseSlots struct {
	PoolSlots
	By, Reason string // only for people to read
}

// UnpauseSlots ends the pauses of some slots. The result is NotHeld if none of them is stopped.
type UnpauseSlots PoolSlots

// ReclaimSlots is [Reclaim] for the holds of those slots that are stopped.
type ReclaimSlots PoolSlots

func (PauseSlots) kind() byte { return kindPauseSlots }

func (UnpauseSlots) kind() byte { return kindUnpauseSlots }

func (ReclaimSlots) kind() byte { return kindReclaimSlots }

func (c *PoolSlots) fields(f *wire.Fields) {
	f.Text(&c.Lock, MaxName, "lock name")
	wire.Field(f, &c.Slots, appendSlots, readSlots)
}

func (c *PauseSlots) fields(f *wire.Fields) {
	c.PoolSlots.fields(f)
	f.Text(&c.By, MaxOwner, "user name")
	f.Text(&c.Reason, MaxPauseReason, "reason")
}

func (c *UnpauseSlots) fields(f *wire.Fields) { (*PoolSlots)(c).fields(f) }

func (c *ReclaimSlots) fields(f *wire.Fields) { (*PoolSlots)(c).fields(f) }

func (c PoolSlots) validate() error {
	if len(c.Slots) == 0 || len(c.Slots) > MaxTake {
		return fmt.Errorf("give from 1 to %d slot numbers, not %d", MaxTake, len(c.Slots))
	}
	for i, n := range c.Slots {
		if n >= MaxSlots {
			return fmt.Errorf("there is no slot %d: the highest possible number is %d", n, MaxSlots-1)
		}
		if i > 0 && n <= c.Slots[i-1] {
			return fmt.Errorf("the slot %d is repeated or out of order", n)
		}
	}
	return CheckName(c.Lock)
}

func (c PauseSlots) validate() error {
	return cmp.Or(c.PoolSlots.validate(), Pause{ScopeLock, c.Lock, c.By, c.Reason}.validate())
}

func (c UnpauseSlots) validate() error { return PoolSlots(c).validate() }

func (c ReclaimSlots) validate() error { return PoolSlots(c).validate() }

// Includes reports whether the pause is that of one of the slots.
func (c PoolSlots) Includes(p Paused) bool {
	return p.Scope == ScopeSlot && p.Name == c.Lock && SlotList(c.Slots).Has(p.Slot)
}

// OfSlots returns the pauses of the slots of one lock, by number.
func (p Pauses) OfSlots(lock string) Pauses {
	from, _ := p.Find(ScopeSlot, lock)
	to, _ := p.Find(ScopeSlot, lock+"\x00")
	return p[from:to:to]
}

// HasSlot reports whether the hold has one of some slots of a lock. Their numbers must rise. A hold without
// numbers has the whole pool.
func (h *Hold) HasSlot(lock string, slots ...uint32) bool {
	numbers := h.SlotsIn(lock)
	if len(numbers) == 0 {
		return len(slots) > 0 && slices.Contains(h.Locks, lock)
	}
	return slices.ContainsFunc(numbers, SlotList(slots).Has)
}

// A stopped slot counts as used, whether it is held or idle. A waiter that would not fit even into the
// empty pool is barred from that pool's queue: its seat stands aside, so it keeps its place and holds up nobody.

// SlotList has rising slot numbers.
type SlotList []uint32

// Has reports whether the list has the slot n.
func (s SlotList) Has(n uint32) bool {
	_, found := slices.BinarySearch(s, n)
	return found
}

// Below returns the slots whose numbers are less than count.
func (s SlotList) Below(count uint32) SlotList {
	i, _ := slices.BinarySearch(s, count)
	return s[:i]
}

// Only returns a new list with the numbers that keep accepts.
func (s SlotList) Only(keep func(uint32) bool) (list SlotList) {
	for _, n := range s {
		if keep(n) {
			list = append(list, n)
		}
	}
	return list
}

// Covers reports whether there are numbers, and the list has them all.
func (s SlotList) Covers(numbers []uint32) bool {
	return len(numbers) > 0 && !slices.ContainsFunc(numbers, func(n uint32) bool { return !s.Has(n) })
}
