package schema

// Code says how a command ended. The comments on the codes refer to fields of [Result].
type Code uint8

const (
	Done       Code = iota // done, or nothing to do. For a repeated Acquire: its hold or waiter has ended
	Granted                // Fence and Locks say what is held
	Queued                 // QueueNumber and Place give the place in the queue
	Busy                   // not granted and not queued; Owner names the blocking owner
	NotHeld                // the command's hold has ended, or is suspended (Reason says so). For Unpause: no such pause
	Refused                // Reason says why, in words for the user
	Stranger               // the table does not know the incarnation Ask.Node; the node must join again
	Stale                  // a late duplicate: the table no longer has its answer to Ask.Seq
	Superseded             // Acquire: a later request or a Release of its claimant came first
	Skipped                // Acquire with Once: the job has run or is running; Owner is that run's owner
	Deadlocked             // Acquire with NoDeadlock: not queued; Reason describes the cycle
	Replaced               // Acquire with Newest: a newer request has come first; Owner is its owner
	Cancelled              // Acquire: a Cancel has ended an earlier attempt of this request; Owner is its user
)

func (c Code) String() string {
	return word(int(c), "done", "granted", "queued", "busy", "not-held", "refused", "stranger", "stale", "superseded", "skipped", "deadlocked", "replaced", "cancelled")
}

// Result answers one command. The comments on the fields name the codes and the commands for which
// a field is set.
type Result struct {
	Code  Code
	Fence Fence // Granted, Renew, Suspend: the hold's fence; NotHeld: the requested fence, or 0. See also Break

	// Granted, Renew, Suspend: the locks that are held.
	// Queued, Deadlocked: the locks that Reason names.
	// Release, Break: the locks of the claims that ended, at most 1024 names and 64 KiB together.
	Locks []string
	Slots []uint32 // Granted, Renew, Reserve: see Detail.Numbers

	// Owner is about the first of the command's locks that is busy afterwards. It names that lock's
	// oldest holder or, if there is none, its first waiter. It is empty if none of the locks is busy.
	// After Resume, and in a repeated answer to a granted request, it may name the requester instead.
	// For other exceptions, see Skipped and OwnerPaused.
	Owner string

	QueueNumber QueueNumber // Queued
	Place       int         // Queued: the position in the queue, from 1; 0 = not known (a repeated request)
	Broken      []string    // Break: the owners of the ended holds, each once, with the same limits as Locks
	Checks      []Check     // Acquire with autounlock: the holders that may be dead
	Node        Incarnation // NodeJoin
	Order       OrderID     // OrderOpen, OrderEnd
	Reason      string      // Refused, NotHeld: why. Queued, Deadlocked: the cycle, if there is a deadlock. Busy: see ReasonHeadStart
	Ending      *Ending     // Renew, a repeated answer to a granted request, and a refused repeat: the hold is ending

	// These fields are zero below format 7.
	Takes        []uint32      `json:",omitempty"` // with Slots: see Detail.Takes
	Behind       bool          `json:",omitempty"` // Busy: Owner is a waiter
	Running      bool          `json:",omitempty"` // Busy: Owner has the run whose result a request with Once and Block would await
	QueueNumbers []QueueNumber `json:",omitempty"` // Cancel: the waiters that have ended

	Left []uint32 `json:",omitempty"` // RenewHolds: the positions of the skipped renewals, from 0 and rising

	// RunExit is set with Skipped if the run has ended, and is no success. It is the run's failing status, or ExitDied if
	// the run has none: see [Exit.SkipStatus]. It is zero below format 15.
	RunExit Exit `json:",omitempty"`

	// Unsupported marks the refusal of a node that got [ErrFormat] for the command. It is not encoded.
	Unsupported bool `json:"-"`
}

// Check names a holder that may be dead. The client gets it as the reply autounlock_check.
type Check struct {
	Lock    string
	Process Process
}

// EventKind says what has happened.
type EventKind uint8

const (
	EventGranted   EventKind = iota + 1 // a hold began, at once or after a wait
	EventQueued                         // a wait began
	EventReleased                       // a hold ended; Cause says why
	EventWithdrawn                      // a wait ended without a grant; Cause says why

	// EventSuperseded: a later request of the same claimant replaced the request Ask. Cause is
	// CauseOwner if the earlier waiter has left its queues. It is CauseNone if the later
	// request took over the hold or the waiter.
	EventSuperseded

	// EventRenewed: a later request of the same claimant has taken over its hold or waiter.
	// Ask and Process come from the later request. A Move and a Reserve cause this event too, but a Renew does not.
	EventRenewed

	EventAway // a waiter is set aside, and others may pass it: its node is disconnected, or its host is drained
	EventBack // a waiter that was set aside is back in its queues

	// The next five events are about an order. Event.Order is the order as it was then. Of the
	// other fields, only By and At are set.
	EventOrderOpened
	EventOrderFreezing // all nodes are ready, and must freeze now
	EventOrderFrozen   // all nodes are frozen
	EventOrderEnded    // the order has ended; all nodes must thaw
	EventOrderClosed   // nothing is frozen any more on any node

	// EventSuspended: a hold was suspended, and continues without a holder. Ask and Process
	// identify the last holder. By is the user who asked for the suspension. Context says where the
	// job is.
	EventSuspended

	// EventEnding: the holder must end its job, and release the hold. Cause and By say why. The
	// EventReleased of the hold repeats them.
	EventEnding

	// EventLate: a hold with Failover lacks a renewal, and may soon lose its locks.
	EventLate

	// EventRollCall: a waiter may soon get the locks of a late hold. Its node should withdraw it unless
	// the client shows a sign of life within RollCallTime.
	EventRollCall

	// EventDeadlock: a waiter is part of Event.Cycle. If its request has NoDeadlock, its node should
	// withdraw it.
	EventDeadlock
)

func (k EventKind) String() string {
	return word(int(k), "none", "granted", "queued", "released", "withdrawn", "superseded", "renewed", "away", "back",
		"order-opened", "order-freezing", "order-frozen", "order-ended", "order-closed", "suspended", "ending", "late", "roll-call", "deadlock")
}

// Cause says why a hold or a wait ended.
type Cause uint8

const (
	CauseNone        Cause = iota
	CauseOwner             // its owner asked
	CauseLimit             // the hold limit passed
	CauseLease             // the lease ran out
	CauseBroken            // broken by Event.By
	CauseProcessGone       // its process ended
	CauseUndelivered       // its client had gone (Withdraw)
	CauseNodeGone          // the waiter's node is gone
	CauseOrder             // the hold's order is closed (Order.ReleaseLock)
	CauseResumed           // the suspended hold was resumed, and has a new fence now
	CauseSkipped           // a waiter with Once was skipped because of a run whose owner is Event.By
	CauseFailover          // its host was silent, and another request has taken its place
	CauseReplaced          // by a newer request, whose owner is Event.By
	CauseUnreserved        // Event.By has ended the reservation with its ticket
	CauseUnfit             // the waiter is refused, as for more slots than its lock has now; Event.By has the reason
	CauseCancelled         // Event.By has cancelled the waiter
	CausePreempted         // the hold has given way to a waiter, whose owner is Event.By
	CauseDrained           // the hold has given way to a Vacate of Event.By

	LastCause = CauseDrained
)

func (c Cause) String() string {
	return word(int(c), "none", "owner", "limit", "lease", "broken", "process", "undelivered", "node", "order", "resumed", "skipped", "failover", "replaced", "unreserved", "unfit", "cancelled",
		"preempted", "drained")
}

// ShowsStop reports whether a hold that ends with this cause was given up by its holder, or has lost its process.
func (c Cause) ShowsStop() bool { return c == CauseOwner || c == CauseProcessGone }

// word returns words[i], or "unknown" if i is too large. The String methods use it.
func word(i int, words ...string) string {
	if i < len(words) {
		return words[i]
	}
	return "unknown"
}

// Event reports one change in the table. Ask is the request that the change concerns, so that
// the node which sent it can tell its client. Events are in the order of the changes.
type Event struct {
	Kind        EventKind
	Ask         Ask
	Waited      bool // EventGranted: the request Ask was queued, so its client learns of the grant from this event
	Owner       string
	ID          RequestID
	Locks       []string
	Fence       Fence
	QueueNumber QueueNumber // the waiter's queue number; for EventGranted, set only if Waited is
	Mode        Mode
	Process     Process
	Autounlock  bool // the claim ends with Process
	Anchors     bool `json:",omitempty"` // EventGranted: see Acquire.Anchors
	WantsExit   bool `json:",omitempty"` // EventGranted, EventRenewed: see [Hold.WantsExit]; needs [FormatDeaths]
	RunExit     Exit `json:",omitempty"` // with CauseSkipped: as in Result
	Cause       Cause
	By          string
	At          Millis
	Order       *Order
	Cycle       *Cycle   // EventDeadlock
	Context     string   // EventSuspended
	Slots       []uint32 // see Detail.Numbers
	Takes       []uint32 `json:",omitempty"` // see Detail.Takes

	// These fields are not encoded, so only the replica that has made the event has them.
	Hold  *Hold  `json:"-"` // for an event of a hold
	Wait  *Wait  `json:"-"` // for an event of a waiter, and with Waited
	Exit  Exit   `json:"-"` // EventReleased, and with GaveUp
	Unix  Millis `json:"-"` // Entry.Unix; the table leaves it to its caller to set this
	Count uint32 `json:"-"` // for a hold: the count of its first lock; see fsm.View.Slots

	GaveUp bool `json:"-"` // EventWithdrawn: see [GiveUp]

	// Stopped says of an EventReleased that the holder has released the hold or has ended, although Cause is that of its notice.
	Stopped bool `json:"-"`
}

// OfOrder reports whether the event is about an order.
func (e Event) OfOrder() bool { return e.Kind >= EventOrderOpened && e.Kind <= EventOrderClosed }

// Outcome is the result of applying an entry: one Result for each proposal, and the events.
type Outcome struct {
	Results []Result
	Events  []Event
	Notes   []Note `json:",omitempty"` // of the commands Note, SetSlots and NoteElsewhere; a repeated request has none
}

// Refusal returns a Refused result. It cuts the reason to [MaxReason] bytes, because earlier builds
// cannot decode a longer one.
func Refusal(reason string) Result {
	return Result{Code: Refused, Reason: reason[:min(len(reason), MaxReason)]}
}
