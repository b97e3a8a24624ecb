package history

import "time"

// Type says whether an Op is a call or a return, and what the outcome was.
type Type string

const (
	Invoke Type = "invoke"
	OK     Type = "ok"   // the cluster confirmed it
	Fail   Type = "fail" // it certainly had no effect
	Info   Type = "info" // unknown outcome, or a note
)

// Values of Op.F for clients. A note is a single line of type Info, neither a call nor a return.
const (
	Acquire    = "acquire"
	Release    = "release"
	Break      = "break"
	Count      = "count"       // stores Slots as the count of Locks[0]; 0 clears it
	StopSlot   = "stop-slot"   // stops the slot Numbers[0] of Locks[0]
	ResumeSlot = "resume-slot" // ends that stop
	Read       = "read"        // asks for the owner of Locks[0]
	Lost       = "lost"        // note: the client was told that its hold is lost; Value is the cause
	Write      = "write"       // adds Value to the set that the lock protects, outside the cluster
	Queued     = "queued"      // note: the request waits
	Death      = "death"       // note: the process that owned a hold was killed

	Stopped   = "stopped"   // note: the process that owns a hold was stopped
	Continued = "continued" // note: the stopped process runs again
)

// Values of Op.Error for an Acquire that failed.
const (
	Busy    = "busy"    // the lock was not available, and the request did not want to wait
	Unsent  = "unsent"  // the request certainly reached no server
	Skipped = "skipped" // the job has run recently, or is running; see Op.Window
)

// Values of Op.F for clients that order freezes. In these operations, Op.Locks lists the targets to
// freeze, such as "fs:n1" for the file system of node n1.
const (
	Freeze = "freeze" // lasts until the order ends; Limit is the order's timeout, and Value says why it ended
	Frozen = "frozen" // note: all targets are frozen
	Thaw   = "thaw"   // note: the client begins to end the freeze
	Probe  = "probe"  // note: one question to a target; Took is the time until its answer

	GuardKilled = "guardkill" // note: a guard process was killed
)

// Job is the Op.F of a real job under lockersh, from the start of its command to the end of its last
// worker. Op.Value says how the job was ended. In the job's Acquire, Op.Value is the job's shape.
const Job = "job"

// Finished is the Op.Value of a Job that ends by itself.
const Finished = "finished"

// Control names a target that is probed but never frozen. Its probes show how slow the machine is.
const Control = "control"

// Reuse is the Op.F with which the nemesis notes that a new process of the operating system got the pid
// of a dead one. If that hides the death from the cluster for good, Op.Owner names the dead one's user.
const Reuse = "pidreuse"

// SwitchOff is the Op.F of a note that a server has asked the power switch to switch Op.Node off.
const SwitchOff = "switchoff"

// Nemesis is the process number of the fault injector.
const Nemesis = -1

// Op is one line of a history. Which fields have a meaning depends on F.
type Op struct {
	Index   int           `json:"index"`
	Time    time.Duration `json:"time"` // since the start of the run, monotonic
	Process int           `json:"process"`
	Type    Type          `json:"type"`
	F       string        `json:"f"` // the kind of operation ("function" in Jepsen)

	Locks []string      `json:"locks,omitempty"`
	Owner string        `json:"owner,omitempty"`
	Fence uint64        `json:"fence,omitempty"`
	Try   bool          `json:"try,omitempty"`   // Acquire does not wait
	Mode  string        `json:"mode,omitempty"`  // Acquire: exclusive (empty), shared or slots
	Slots int           `json:"slots,omitempty"` // with mode slots
	All   bool          `json:"all,omitempty"`   // Acquire wants all of Locks
	Limit time.Duration `json:"limit,omitempty"` // the hold may end this long after the call
	Lease time.Duration `json:"lease,omitempty"` // the hold may end when its owner is silent for this long
	Proto int           `json:"proto,omitempty"` // version of the line protocol (1 has no fences); 0 with package client
	Order uint64        `json:"order,omitempty"` // id of a freeze order
	Took  time.Duration `json:"took,omitempty"`
	Value string        `json:"value,omitempty"`
	Node  string        `json:"node,omitempty"`
	Error string        `json:"error,omitempty"`

	Take     int             `json:"take,omitempty"`    // Acquire: how many slots it wants
	Fair     bool            `json:"fair,omitempty"`    // Count: the users of the pool take turns
	Numbers  []int           `json:"numbers,omitempty"` // Acquire: the slots that it got
	Parts    map[string]Part `json:"parts,omitempty"`   // Acquire with amounts by name: replaces Slots, Take and Numbers
	Priority int             `json:"priority,omitempty"`

	Failover time.Duration `json:"failover,omitempty"` // --failover of a real job

	// An Acquire with a Window asks to run the lock's job, like lockersh --once. The Acquire is
	// skipped if another run of the job began within about Window before the call (docs/guides/once.md). A "firing"
	// is one round of such requests, in which every client asks once, as cron does on every host.
	Window time.Duration `json:"window,omitempty"`
	Retry  bool          `json:"retry,omitempty"`  // with Window: only a run that ends with Status 0 counts
	Firing int           `json:"firing,omitempty"` // with Window: the number of the firing, counted from 1 for each lock
	Status uint8         `json:"status,omitempty"` // Release of a run: the exit status of its job
}

// Pair is an operation: its call and its return.
type Pair struct {
	Call   Op
	Return Op
	Done   bool // Return is set; if false, the outcome is unknown
}

// Type returns the outcome of the operation.
func (p Pair) Type() Type {
	if !p.Done {
		return Info
	}
	return p.Return.Type
}

// Forever is later than any time of a history.
const Forever = time.Duration(1<<63 - 1)

// End returns the time by which the operation had taken effect, if it ever did. It is Forever
// if the outcome is unknown.
func (p Pair) End() time.Duration {
	if p.Type() == Info {
		return Forever
	}
	return p.Return.Time
}

// Pairs matches calls with returns, and keeps the order of the calls. A process has at most one
// open call. Notes and the operations of the nemesis are left out.
func Pairs(ops []Op) []Pair {
	var pairs []Pair
	open := map[int]int{}
	for _, op := range ops {
		if op.Process == Nemesis {
			continue
		}
		if op.Type == Invoke {
			open[op.Process] = len(pairs)
			pairs = append(pairs, Pair{Call: op})
			continue
		}
		i, ok := open[op.Process]
		if !ok || pairs[i].Call.F != op.F {
			continue
		}
		pairs[i].Return, pairs[i].Done = op, true
		delete(open, op.Process)
	}
	return pairs
}

// Part describes an Acquire in one of its pools. The fields are those of [Op].
type Part struct {
	Slots   int   `json:"slots"`
	Take    int   `json:"take"`
	Numbers []int `json:"numbers,omitempty"`
}

// Part returns what an Acquire wants or has got of one pool.
func (o Op) Part(lock string) Part {
	if o.Parts != nil {
		return o.Parts[lock]
	}
	return Part{o.Slots, o.Take, o.Numbers}
}
