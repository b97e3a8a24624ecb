package schema

import (
	"cmp"
	"errors"
	"fmt"

	"github.com/lockerd/lockerd/fsm/internal/wire"
	"github.com/lockerd/lockerd/internal/rules/request"
)

// This file has the records for a holder that has gone silent: the states of its contact, its pin, and the commands with
// which nodes report on it. See Failover in the comment of package fsm.

const (
	// MaxFailover is the longest [Extras].Failover: one week.
	MaxFailover = Millis(request.MaxFailover)

	// RollCallTime is how long a waiter has to show a sign of life after an [EventRollCall].
	RollCallTime = Millis(2000)

	// The bounds of a holder's head start. A client needs the lower one to reconnect. A request
	// without Block waits for the head start, and must get its answer within ten seconds.
	minHeadStart = Millis(3000)
	maxHeadStart = Millis(6000)

	// ReasonHeadStart is the Reason of a Busy result if the request would be granted after the head
	// start of silent holders. The node should repeat the request until the result changes.
	ReasonHeadStart = "a silent holder has a few seconds left to return"
)

// HeadStart reports whether the result is the one that [ReasonHeadStart] describes. In every format, no
// other Busy result has a Reason.
func (r Result) HeadStart() bool { return r.Code == Busy && r.Reason != "" }

// Contact says how far a hold with Failover is from losing its locks: see the comment of package fsm.
type Contact uint8

const (
	ContactFresh    Contact = iota // renewed recently, or pinned, or without Failover
	ContactWatched                 // not renewed, but a connected node watches its process
	ContactLate                    // its time is nearly over
	ContactUnwanted                // its time is over, and no request has come for its locks
	ContactWanted                  // a request has come, and the holder has its head start
	ContactForfeit                 // it ends as soon as that lets the table grant a request

	Contacts = iota
)

func (c Contact) String() string {
	return word(int(c), "fresh", "watched", "late", "unwanted", "wanted", "forfeit")
}

// Pin is a holder's report whether it can pause its whole job. A pinned hold never fails over.
// Renewals can overtake each other, so only the report with the highest Turn counts.
type Pin struct {
	Turn   uint64 // 0 = no report
	Pinned bool
}

// Vouch says that connected nodes watch the processes of these holds. With Lost, it says that they no
// longer do, and the holds' Failover starts again. Vouch skips holds that have ended, are fresh or have an [Unsure].
type Vouch struct {
	Fences []Fence
	Lost   bool
}

// ExtendAfterElection makes all holds that are late or beyond that late anew. It is the first command of a new
// leader, because no holder could renew while the cluster had none.
type ExtendAfterElection struct{}

// Reclaim acts like a request for all holds under a pause. Forfeit holds end, and unwanted ones get their
// head start, so the caller must repeat it. The result is NotHeld if there is no such pause.
// Reclaim needs [FormatOutages].
type Reclaim struct {
	Scope Scope
	Name  string
}

func (Reclaim) kind() byte { return kindReclaim }

func (Vouch) kind() byte { return kindVouch }

func (ExtendAfterElection) kind() byte { return kindExtendAfterElection }

// Overdue reports whether the hold's host has been silent for longer than Failover.
func (h *Hold) Overdue(now Millis) bool {
	return h.Contact >= ContactLate && now-min(now, h.Renewed) > h.Failover
}

// MayWork reports whether the hold has a Failover that has not certainly paused its job yet.
func (h *Hold) MayWork(now Millis) bool {
	return h.Failover != 0 && now-min(now, h.Renewed) <= h.Failover
}

// HeadStart is how long a silent holder has to return after a request has reached the cluster.
func (h *Hold) HeadStart() Millis { return min(max(h.Failover*3/10, minHeadStart), maxHeadStart) }

// LateTime is how long a hold stays late.
func (h *Hold) LateTime() Millis { return RollCallTime + h.HeadStart() }

// ContactDeadline returns when Contact changes by itself. A hold is fresh and then late for at least
// Failover together. The holder relies on that.
func (h *Hold) ContactDeadline() (at Millis, ok bool) {
	if h.Failover == 0 || h.Pin.Pinned || h.Contact != ContactFresh {
		return h.Due(), h.Due() != 0
	}
	return Expiry(h.Renewed, h.Failover-min(h.Failover/2, h.LateTime()))
}

func appendPin(b []byte, p Pin) []byte {
	return wire.AppendBool(wire.AppendUvarints(b, p.Turn), p.Pinned)
}

func readPin(r *wire.Reader) Pin { return Pin{Turn: r.Uvarint(), Pinned: r.Bool()} }

func appendFailover(b []byte, h *Hold) []byte {
	return appendPin(append(wire.AppendUvarints(b, h.Failover, h.Due()), byte(h.Contact)), h.Pin)
}

func readFailover(r *wire.Reader, h *Hold) {
	h.Failover = ReadMillis(r)
	h.SetDue(ReadMillis(r))
	h.Contact, h.Pin = Contact(r.UpTo(Contacts-1, "contact")), readPin(r)
}

// HangUp says that the holder's side has closed the connection of the request Ask, although the holder
// had promised to keep it open for life. The hold ends after Grace, with CauseProcessGone, unless the
// holder renews it, moves it or asks for it again.
//
// HangUp does nothing if a later request has taken the hold over, or if the hold does not simply end with
// its process. A repeat does not change the time. HangUp needs format 7.
type HangUp struct {
	Ask   Ask
	Grace Millis
}

func (HangUp) kind() byte { return kindHangUp }

func (c HangUp) validate() error {
	if c.Grace == 0 || c.Grace > MaxTime {
		return errors.New("the grace time of a hangup is 0, or too long")
	}
	return nil
}

// ReturnBy returns the end of the grace time of a [HangUp], or 0.
func (h *Hold) ReturnBy() Millis {
	if h.Detail == nil {
		return 0
	}
	return h.Detail.ReturnBy
}

// NoteTies records whether some holds have a connection whose close would cause a [HangUp]. That only
// decides whether they count as unwatched. NoteTies needs format 7.
type NoteTies struct {
	Fences []Fence
	Tied   bool
}

func (NoteTies) kind() byte { return kindNoteTies }

func (c NoteTies) validate() error {
	if len(c.Fences) > MaxNamed {
		return fmt.Errorf("more than %d fences", MaxNamed)
	}
	return nil
}

// Tied returns what the latest [NoteTies] has said about the hold.
func (h *Hold) Tied() bool { return h.Detail != nil && h.Detail.Tied }

// NoteHadTies sets [Hold.HadTies] for holds whose request has come before their ties. It needs format 9.
type NoteHadTies struct{ Fences []Fence }

func (NoteHadTies) kind() byte { return kindNoteHadTies }

func (c NoteHadTies) validate() error { return NoteTies{Fences: c.Fences}.validate() }

// HadTies reports whether a node has ever seen a tie of the hold's program, which its children may have inherited.
// Unlike [Hold.Tied], this stays true when the ties are lost. No rule of the table depends on it.
func (h *Hold) HadTies() bool { return h.Detail != nil && h.Detail.HadTies }

// NodeReturned says that the proposing node has been without a leader for longer than an election
// takes. So its clients were out of contact until now. It needs [FormatOutages].
type NodeReturned struct{}

func (NodeReturned) kind() byte { return kindNodeReturned }

// SilenceLeft returns how long the hold lasts if its holder stays silent, and a request waits. It is meant for
// people, and leaves out the holder's time to return. It is 0 if that time has passed, or if silence does not end the hold.
func (h *Hold) SilenceLeft(now Millis) Millis {
	var end Millis
	consider := func(from, span Millis) {
		if at, ok := Expiry(from, span); ok && (end == 0 || at < end) {
			end = at
		}
	}
	consider(h.Renewed, h.Lease)
	if !h.Pin.Pinned {
		consider(h.Renewed, h.Failover)
	}
	switch {
	case h.Ending == nil:
	case h.Ending.Wary && !h.Pauses(): // the end of its notice is no evidence
		consider(h.Ending.At, h.limitedTime())
	default:
		consider(h.Ending.At, h.EndingTime())
	}
	return end - min(end, now)
}

// Pauses reports whether the holder has promised to pause all its work when it has been silent for Failover.
func (h *Hold) Pauses() bool { return h.Failover != 0 && !h.Pin.Pinned }

// FormatUnsure is the first format with [Unsure].
const FormatUnsure = 8

// Unsure says that the node which watches the process of a hold cannot tell whether it lives, or that the leader
// cannot tell whether its children do. Text says who and why, in at most [MaxKeptBy] bytes. An empty Text says that
// the doubt is over.
//
// No [Vouch] counts for such a hold, so it fails over as on a host without a node. The mark ends when the hold
// moves, is asked for again, or is suspended. Unsure does nothing if the hold has another process. It needs format 8.
type Unsure struct {
	Fence   Fence
	Process Process
	Text    string
}

func (Unsure) kind() byte { return kindUnsure }

func (c Unsure) validate() error {
	if c.Fence == 0 {
		return errFence
	}
	return cmp.Or(checkProcess(c.Process), wire.CheckText("doubt of a node", c.Text, MaxKeptBy))
}

// Unsure returns the Text of the latest [Unsure] about the hold's process.
func (h *Hold) Unsure() string {
	if h.Detail == nil {
		return ""
	}
	return h.Detail.Unsure
}
