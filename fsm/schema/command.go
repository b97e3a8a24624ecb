package schema

import "github.com/lockerd/lockerd/internal/rules/fact"

// Millis is the cluster's replicated time in milliseconds. The leader writes it into every log
// entry. It is not the wall clock. It never decreases, and it stops during elections and stalled commits.
type Millis uint64

// Fence is a fencing token: unique in the cluster, strictly increasing over
// successive grants, never reused, kept by snapshots. Zero means none.
type Fence uint64

// QueueNumber numbers the waiters in the order in which they first joined the queues. Zero means
// none.
type QueueNumber uint64

// Incarnation identifies a node from its [NodeJoin] until its [NodeGone]. A restarted node gets a
// new incarnation. The table assigns these numbers, and never reuses one. Zero means none.
type Incarnation uint64

// Ask identifies one request of a node, by the node's incarnation and the number that the node
// gave the request. The leader's own commands have the zero Ask. They are idempotent, so their
// answers need not be remembered.
type Ask struct {
	Node Incarnation
	Seq  uint64
}

// RequestID distinguishes several requests of one owner. It is zero if the owner makes only
// one request at a time, as IPC::Locker clients do.
type RequestID [16]byte

// Process identifies a process in the cluster. A field is zero if its value is not known.
type Process struct {
	Host  string
	PID   int32
	Start uint64 // start time, in clock ticks since boot (proc(5), field 22)
	Boot  string // the scope of PID: the kernel's boot id and, usually, a slash and the pid namespace
}

// Mode says how a hold shares its lock.
type Mode uint8

const (
	Exclusive Mode = iota // the only holder
	Shared                // any number of shared holders
	Slots                 // each holder has some of the lock's slots
)

func (m Mode) String() string {
	return word(int(m), "exclusive", "shared", "slots")
}

// Choice says how many of the named locks a request wants.
type Choice uint8

const (
	Any Choice = iota // the first free one, in the order given
	All               // all of them at once, or none
)

// Command is a command for the lock table. Only types of this package implement it.
type Command interface {
	// kind selects the row in the table of commands.
	kind() byte
}

// Acquire asks for locks. The claimant is (Owner, ID). The comment of package fsm has the exact rules.
//
// If a claimant that has a hold repeats its request, it gets the same hold, unless the hold is
// suspended or ending. The hold takes the limits and the process of the new request, and its time limit starts
// again. If a claimant that waits asks again, it keeps its place in the queue only if the new request
// also has Block, and the same Locks, Choice, Mode, Slots, Priority, Once and Retry.
//
// An Acquire with a Turn gets Superseded if it is late. It is late if the table has already applied
// one of these commands from the same claimant:
//   - an Acquire with a higher Turn
//   - a Release that has an ID but no Fence
type Acquire struct {
	Owner      string
	ID         RequestID
	Turn       uint64   // 1 for the first attempt under this ID, 2 for the next, and so on; 0 = not numbered
	Locks      []string // in order of preference; no empty name, no name twice
	Choice     Choice
	Mode       Mode
	Block      bool   // if the locks are busy: true queues the request, false answers Busy
	Slots      uint32 // with Mode Slots: the count of the lock's slots; may be 0 with Terms.Take
	Limit      Millis // longest time held; 0 = none
	Lease      Millis // the hold ends unless it is renewed within this time; 0 = none
	Process    Process
	Autounlock bool // the hold or the waiter ends when Process ends
	Returned   bool `json:",omitempty"` // the client has been out of contact until now; dropped below [FormatOutages]
	HadTies    bool `json:",omitempty"` // see [Hold.HadTies]; dropped below [FormatHadTies]

	// ImpliedName says that the user has not given Call.Name, so only runs with the same Command are the same job.
	// It is dropped below format 11.
	ImpliedName bool `json:",omitempty"`

	Awaited bool `json:",omitempty"` // the hold is awaited even without a pin; dropped below format 11

	// Anchors says that the holder will take an anchor. Until then, the node reports the end of Process as
	// ProcessGone.Unwatched. The table only passes the flag on to the nodes. It is dropped below format 11.
	Anchors bool `json:",omitempty"`
	// SignsOff promises a [NoteExit] before a normal exit, so a process that ends without one has died. It is dropped
	// below [FormatDeaths].
	SignsOff bool `json:",omitempty"`

	// Standby says that the request means to wait while another holder does its job. It changes no grant: see
	// fsm.View.OldestCountedWait. It is dropped below format 12.
	Standby bool `json:",omitempty"`

	// With Guests and a Seal, the hold has a ticket, but does not become a reservation. It needs format 7.
	Guests bool `json:",omitempty"`

	Amounts []Amount `json:",omitempty"` // one for each of Locks, or none; needs Choice All and format 7

	// User is the caller's proven user, or else its stated login name. It is empty if Owner names the same one.
	// It is dropped below format 8. See [Acquire.UserName].
	User string `json:",omitempty"`
	// Proven says that the kernel, a token or a certificate has named the user. The table only keeps the flag for the
	// nodes. It is dropped below format 15.
	Proven bool `json:",omitempty"`

	// PublicID says that ID follows from Process and Locks, so other users can compute it. It is dropped below format 15.
	PublicID bool `json:",omitempty"`
	// HolderSeal is a hash of the secret that proves the holder of a public id. The table only keeps it for the nodes.
	// It is dropped below format 16.
	HolderSeal Seal `json:",omitzero"`

	// Within names the hold of the request's job. Unlike Inside, it does not say that the job waits for the request.
	// It is dropped below format 16.
	Within Fence `json:",omitempty"`
	// Ancestors are those of Process that hold or want locks, the nearest first. Only the host's node can state them.
	// They are dropped below [FormatAncestors].
	Ancestors []Ancestor `json:",omitempty"`

	Job  Job  `json:",omitzero"`
	Call Call `json:",omitzero"`
	Yield
	Extras
}

// Release ends holds and waiters of a claimant.
//
// With Fence it ends only the hold with that fence, whatever Locks names. Owner and ID must match
// the hold if they are set. The result is NotHeld if the hold has already ended. If Owner is set, a
// suspended hold stays, and the result is NotHeld too. From format 16 on, ExitNotRun does not end
// a hold with a public id that is Attached, because another call may rely on it.
//
// Without Fence it ends all holds and waiters of Owner on Locks, except suspended holds. If ID is
// set, it ends only those with that ID. After a Release with an ID, every Acquire of this claimant
// that has a Turn gets Superseded, as long as the table remembers the claimant (see Claims in
// package fsm).
type Release struct {
	Owner string
	ID    RequestID
	Locks []string
	Fence Fence
	Exit  Exit // how the command ended, if the hold is a run; needs [FormatRuns]
}

// Withdraw undoes the Acquire with this Ask, because its client has gone. If the Acquire is queued,
// its waiter ends. If it was granted, the hold is released, since the client never received the
// grant. If another Acquire of the same claimant has taken over the claim, Withdraw does nothing.
// If Withdraw arrives before the Acquire that it names, that Acquire will do nothing. If Ask names
// a Renew with Attach instead of an Acquire, the hold continues. From format 16 on, it also continues
// if the Acquire has PublicID, and has only repeated the hold.
type Withdraw struct{ Ask Ask }

// Break ends all holds of Locks. With Fence it ends only the hold with that fence. The result
// is NotHeld if that hold has ended, or if Locks are named too and the hold has none of them.
//
// A hold with a Notice only begins to end, unless Now is set. Result.Fence is then the highest fence
// of such a hold. Without Now, the whole Break is refused while a suspended hold is within the notice and the
// failover time that it had, and its job is not known to have ended.
//
// With Wary, no lock moves while its holder may still work: see Wary breaks in the comment of package fsm.
type Break struct {
	Locks []string
	By    string
	Fence Fence
	Now   bool // needs [FormatNotice]
	Wary  bool `json:",omitempty"` // excludes Now; dropped below format 15
}

// ProcessGone ends autounlock holds and waiters of a process that has ended. It ends only those
// that are listed in Fences and QueueNumbers and still belong to the process. So a late report cannot
// end the claims of a newer process with the same pid. A hold that is being resumed does not end: it
// is suspended again.
type ProcessGone struct {
	Process      Process
	Fences       []Fence
	QueueNumbers []QueueNumber `json:"Tickets"` // gossip carries this command as JSON

	// Unwatched says that no anchor can keep the holds for the rest of the job: no node watches the process,
	// or the node still lacks the anchor. A hold with a Notice is then orphaned: it ends after [MoveTime],
	// unless a [Move] comes first. Unwatched needs [FormatNotice].
	Unwatched bool `json:",omitempty"`
}

// Renew says that the owner of a hold is alive, so the hold's lease or Failover starts again. With Attach,
// the Ask of this Renew replaces Hold.Ask, so that the hold's events reach the owner's current
// connection.
type Renew struct {
	Owner  string
	Fence  Fence
	Attach bool
	Pin    Pin // for a hold with Failover; needs [FormatNotice]

	// PinnedBy names the processes that cause Pin, in at most MaxKeptBy bytes. It is dropped below [FormatOutages].
	PinnedBy string `json:",omitempty"`
	// PinKind is the cause of Pin for programs. It is dropped below format 13.
	PinKind fact.Pin `json:",omitempty"`

	// Sent, with Attach, is a reading of the client's clock. If the hold's attachment has a higher one, the Renew changes
	// nothing, and gets Superseded. 0 is always accepted, and begins the order anew. It is dropped below format 13.
	Sent uint64 `json:",omitempty"`
}

// Tick does nothing by itself. But the log entry that carries it advances the table's time,
// and so ends all holds and orders whose deadline has come.
type Tick struct{}

// NodeJoin opens an incarnation for a node. Result.Node is the incarnation. A repeated Nonce
// gets the same incarnation.
type NodeJoin struct {
	Name  string
	Nonce [16]byte
}

// NodeGone ends an incarnation and its waiters. The holds stay.
type NodeGone struct{ Node Incarnation }

// NodesAway says that incarnations are disconnected from the leader. Until they are connected
// again, their waiters are granted nothing, since nobody could tell the clients. The waiters
// keep their queue numbers, and other waiters pass them.
type NodesAway struct {
	Nodes []Incarnation

	// Restarted says that the only server has restarted, so no node could stay connected. All queues then stand still until
	// the waiters of disconnected nodes are back, but at most for [RestartTime]. It needs [FormatRestarted].
	Restarted bool
}

const (
	// FormatRestarted is the first format with NodesAway.Restarted.
	FormatRestarted = 17

	// RestartTime leaves room for several attempts. Agents and clients try to connect about once a second.
	RestartTime = Millis(5000)
)

// NodesBack says that incarnations are connected again. Any proposal of a disconnected
// incarnation has the same effect.
type NodesBack struct{ Nodes []Incarnation }

func (a Acquire) kind() byte {
	switch {
	case FormatOfTags(&a) != 0:
		return kindAcquireTagged
	case a.NeedsNotice():
		return kindAcquireNotice
	case !a.isZero():
		return kindAcquireExtras
	}
	return kindAcquire
}

func (c Release) kind() byte {
	if c.Exit != ExitUnknown {
		return kindReleaseExit
	}
	return kindRelease
}

func (Withdraw) kind() byte { return kindWithdraw }

func (c Break) kind() byte {
	if c.Now {
		return kindBreakNow
	}
	if c.Wary {
		return kindBreakWary
	}
	return kindBreak
}

func (c ProcessGone) kind() byte {
	if c.Unwatched {
		return kindProcessGoneUnwatched
	}
	return kindProcessGone
}

func (c Renew) kind() byte {
	switch {
	case c.Sent != 0:
		return kindRenewSent
	case c.PinKind != "":
		return kindRenewPinKind
	case c.PinnedBy != "":
		return kindRenewPinnedBy
	case c.Pin != Pin{}:
		return kindRenewPin
	}
	return kindRenew
}

func (Tick) kind() byte { return kindTick }

func (NodeJoin) kind() byte { return kindNodeJoin }

func (NodeGone) kind() byte { return kindNodeGone }

func (c NodesAway) kind() byte {
	if c.Restarted {
		return kindNodesAwayRestarted
	}
	return kindNodesAway
}

func (NodesBack) kind() byte { return kindNodesBack }

// Proposal is a command as a node sent it. The node Ask.Node has received the answers to all its
// requests with a Seq below Floor. The table may forget those answers.
type Proposal struct {
	Ask     Ask
	Floor   uint64
	Command Command
}

// Entry is the content of one Raft log entry: proposals that are applied in order, all at the
// time Now.
type Entry struct {
	Now       Millis
	Unix      Millis // the leader's wall clock, since 1970; 0 before [FormatRuns]
	Proposals []Proposal
}
