package schema

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/lockerd/lockerd/fsm/internal/wire"
	"github.com/lockerd/lockerd/internal/rules/fact"
)

// This file has the commands that concern existing claims: the renewal of many holds, a cancellation, and the suspension of
// a saved job.

// Cancel ends waiters with CauseCancelled, in one step. It skips queue numbers that no longer wait, and
// Result.QueueNumbers has the others. The table remembers the cancellation with the claimant's turn, so a
// client that has missed it cannot queue again: see [Cancelled]. Cancel needs format 7.
type Cancel struct {
	QueueNumbers []QueueNumber
	By           string
}

func (Cancel) kind() byte { return kindCancel }

func (c Cancel) validate() error {
	switch {
	case len(c.QueueNumbers) > MaxNamed:
		return fmt.Errorf("more than %d waiters", MaxNamed)
	case c.By == "":
		return errors.New("a cancellation needs the name of its user")
	}
	return wire.CheckText("user name", c.By, MaxOwner)
}

// FormatRenewHolds is the first format with [RenewHolds].
const FormatRenewHolds = 11

// MaxRenewals is the largest number of renewals in a [RenewHolds].
const MaxRenewals = 1024

// RenewHolds stands for one [Renew] without Attach for each of its renewals, in their order. It skips a renewal
// unless the hold is usable, is not ending, and already has the Renew's Owner, PinnedBy and PinKind. Result.Left lists
// the skipped renewals, and the sender must send a Renew for each. RenewHolds needs format 11.
type RenewHolds struct{ Renewals []Renewal }

// Renewal is the short form of a [Renew]: see [Renew.Short].
type Renewal struct {
	Fence Fence
	Pin   Pin

	// Digest stands for Owner, PinnedBy and PinKind. The fence alone is not enough, because a new cluster
	// may have given the fence of a former cluster's hold to another owner.
	Digest uint32
}

// Short returns the form that c has in a [RenewHolds].
func (c Renew) Short() Renewal {
	return Renewal{c.Fence, c.Pin, RenewalDigest(c.Owner, c.PinnedBy, c.PinKind)}
}

// RenewalDigest is FNV-1a of both texts, each with a zero byte at its end, and then of the kind.
// It is part of the log's format.
func RenewalDigest(owner, pinnedBy string, kind fact.Pin) uint32 {
	const offset, prime = 2166136261, 16777619
	digest := uint32(offset)
	for _, text := range [...]string{owner, pinnedBy} {
		for i := range len(text) {
			digest = (digest ^ uint32(text[i])) * prime
		}
		digest *= prime
	}
	for i := range len(kind) {
		digest = (digest ^ uint32(kind[i])) * prime
	}
	return digest
}

func (RenewHolds) kind() byte { return kindRenewHolds }

func (c RenewHolds) validate() error {
	if len(c.Renewals) > MaxRenewals {
		return fmt.Errorf("more than %d renewals", MaxRenewals)
	}
	return nil
}

// Suspension describes a suspended hold, which has no holder because its job is saved on disk.
// It is immutable once it is in the table.
type Suspension struct {
	By      string // who asked for it
	At      Millis
	Context string // the file that the job was saved to; only shown to people
	// ContextID is the id of the checkpoint file that Context names. A job may have been saved to
	// several files under one fence. If it were restarted from an older file, it would repeat work
	// that it has already done. So a Resume must name this id.
	ContextID string
	Job       Fence // the hold's fence when the job was saved; a restart of the job finds the hold by this fence
	Ended     bool  // no process of the job runs any more, so it may be restarted elsewhere
}

// Suspend lets a hold continue without its holder. The hold no longer ends with its process, lease
// or connection. Its owner can neither renew nor release it. A [Resume] gives its locks to a new
// holder. The hold's limit still counts. A repeated Suspend changes nothing, except that it can set
// Ended, which then stays set. A repeated Suspend is refused if its By, Context or ContextID
// differs from the first one's.
//
// Saving a job takes two Suspends. The first comes before the job's processes are ended, so that
// the hold outlives them. The second, with Ended, confirms that they have ended. Only then can the
// hold be resumed.
type Suspend struct {
	Fence     Fence
	By        string
	Context   string // see Suspension
	ContextID string
	Ended     bool
}

// Resume gives the locks of a suspended hold to a new holder, with a new fence. If several programs
// try to resume the same suspension, only one succeeds. The locks, their mode and their slots stay
// what they were. Result is Granted, with the new fence. The new holder then sends a [Renew] to
// confirm that its process runs. With Autounlock, if the process ends before that Renew, the hold is
// suspended again, under the new fence.
//
// From format 8 on, a holder with Autounlock and without a Lease gets the notice and the failover time
// of the saved job. A lease of that job counts as a failover time. The new hold is pinned until a Renew
// says that the job can pause.
type Resume struct {
	Fence      Fence  // of the suspended hold
	ContextID  string // must be the ContextID of the suspension, or Resume is refused
	By         string
	Owner      string
	ID         RequestID
	Limit      Millis // counted from now; 0 = the rest of the suspended hold's limit
	Lease      Millis
	Process    Process
	Autounlock bool
}

func (Suspend) kind() byte { return kindSuspend }

func (Resume) kind() byte { return kindResume }

var errSuspendBy = errors.New("a suspension needs the name of the user who asks for it")

// Validate checks the command by itself, without the limits of its encoding.
func (c Suspend) Validate() error {
	switch {
	case c.Fence == 0:
		return errFence
	case c.By == "":
		return errSuspendBy
	}
	return cmp.Or(
		wire.CheckText("user name", c.By, MaxOwner), wire.CheckText("context", c.Context, MaxContext),
		wire.CheckText("context id", c.ContextID, MaxContextID))
}

func (c Resume) validate() error {
	if c.Fence == 0 {
		return errFence
	}
	return cmp.Or(
		wire.CheckText("context id", c.ContextID, MaxContextID), wire.CheckText("user name", c.By, MaxOwner), wire.CheckText("owner", c.Owner, MaxOwner), checkProcess(c.Process))
}

func appendSuspension(b []byte, s *Suspension) []byte {
	b = wire.AppendString(b, s.By)
	b = binary.AppendUvarint(b, uint64(s.At))
	b = wire.AppendString(b, s.Context)
	b = wire.AppendString(b, s.ContextID)
	b = binary.AppendUvarint(b, uint64(s.Job))
	return wire.AppendBool(b, s.Ended)
}

func readSuspension(r *wire.Reader) *Suspension {
	return &Suspension{
		By: r.Text(MaxOwner, "user name"), At: ReadMillis(r), Context: r.Text(MaxContext, "context"),
		ContextID: r.Text(MaxContextID, "context id"), Job: Fence(r.Uvarint()), Ended: r.Bool(),
	}
}
