package fsm

import (
	"encoding/binary"
	"errors"

	"github.com/lockerd/lockerd/internal/rules/request"
)

// Extras are the options of an [Acquire] that need [FormatRuns] or a later format. The package
// comment explains them under Priorities, Runs, Deadlocks, Notice and Failover.
type Extras struct {
	Priority int32 // from -MaxPriority to MaxPriority

	Record     bool // the hold is a run, which the table remembers when it has ended
	Retry      bool // with Once: only a run that has succeeded counts
	NoDeadlock bool // answer Deadlocked if queueing the request would cause a deadlock

	Once Millis // skip the request if a run with Once began less than this long ago; implies Record
	Age  Millis // with Once or Newest: how long ago the client first asked; Once counts back from that moment

	Inside []Outer // the holds that the client runs under

	Notice   Millis // how long the hold may outlast a Break or its Limit; needs [FormatNotice]
	Failover Millis // after this time without a Renew, another request may take the locks; needs [FormatNotice]

	Command string `json:",omitempty"` // names the job's program, for people; dropped below [FormatPools]
	Terms   *Terms `json:",omitempty"` // needs [FormatPools]; see [Extras.Wants]
}

// Outer names a hold that a request has inherited: the client runs inside the command of that
// hold. The fence alone does not identify the hold, because the hold may belong to another cluster.
type Outer struct {
	Fence Fence
	ID    RequestID
}

// Bounds of Extras.
const (
	MaxPriority = request.MaxPriority
	MaxInside   = request.MaxInside
	MaxProgram  = request.MaxCommand // bytes of Command
)

func (x *Extras) isZero() bool {
	return x.Priority == 0 && !x.Record && x.Once == 0 && !x.Retry && x.Age == 0 && len(x.Inside) == 0 && !x.NoDeadlock && !x.needsNotice()
}

// needsNotice reports whether x needs [FormatNotice].
func (x *Extras) needsNotice() bool {
	return x.Notice != 0 || x.Failover != 0 || x.Terms != nil || x.Command != ""
}

// Ages reports whether the request's Age matters: see [Aged].
func (x *Extras) Ages() bool { return x.Once != 0 || x.Terms != nil && x.Terms.Newest }

// WithoutRuns converts c for a cluster whose format is below [FormatRuns]. It drops the fields that
// are only informational, such as Record and Exit. It returns an error if c has a field that
// affects the grant, such as Priority or Once.
func WithoutRuns(c Command) (Command, error) {
	switch c := c.(type) {
	case Acquire:
		mayFailOnDeadlock := c.NoDeadlock && len(c.Inside) > 0
		if c.Priority != 0 || c.Once != 0 || mayFailOnDeadlock {
			return nil, errors.New("the options for a priority, for running once and for failing on a deadlock need all nodes upgraded and connected: lockctl status shows which nodes are not")
		}
		c.Extras = Extras{}
		return c, nil
	case Release:
		c.Exit = ExitUnknown
		return c, nil
	}
	return c, nil
}

// Aged returns c with a delay added to its Age, if c is a request with Once or Newest. Both count from
// the client's first attempt, not from the request's arrival at the table. So each node that delays
// the request must call Aged. The Age of a [Call] grows too, because it dates the job's results. That is
// also true for the Call of a [GiveUp].
func Aged(c Command, by Millis) Command {
	if g, isFailure := c.(GiveUp); isFailure && g.Call.stated() {
		g.Call.growOlder(by)
		return g
	}
	a, isAcquire := c.(Acquire)
	hasAge := isAcquire && (a.Ages() || a.Call.stated())
	if !hasAge || by == 0 {
		return c
	}
	if a.Ages() {
		a.Age += by
	}
	if a.Call.stated() {
		a.Call.growOlder(by)
	}
	return a
}

// Flags of Extras. The list is closed: a new field gets a tag.
const (
	flagRecord = 1 << iota
	flagRetry
	flagNoDeadlock
	flagNotice
	flagFailover
	flagTerms
	flagCommand
)

func appendExtras(b []byte, x Extras) []byte {
	b = appendUvarints(b, uint64(flagIf(x.Record, flagRecord)|flagIf(x.Retry, flagRetry)|flagIf(x.NoDeadlock, flagNoDeadlock)|
		flagIf(x.Notice != 0, flagNotice)|flagIf(x.Failover != 0, flagFailover)|flagIf(x.Terms != nil, flagTerms)|flagIf(x.Command != "", flagCommand)))
	b = appendUvarints(b, uint64(int64(x.Priority)+MaxPriority), uint64(x.Once), uint64(x.Age), uint64(len(x.Inside)))
	for _, o := range x.Inside {
		b = appendID(binary.AppendUvarint(b, uint64(o.Fence)), o.ID)
	}
	if x.Notice != 0 {
		b = appendUvarints(b, x.Notice)
	}
	if x.Failover != 0 {
		b = appendUvarints(b, x.Failover)
	}
	if x.Terms != nil {
		b = appendTerms(b, x.Terms)
	}
	if x.Command != "" {
		b = appendString(b, x.Command)
	}
	return b
}

func (r *reader) extras() Extras {
	flags := r.upTo(flagRecord|flagRetry|flagNoDeadlock|flagNotice|flagFailover|flagTerms|flagCommand, "flags")
	x := Extras{
		Record: flags&flagRecord != 0, Retry: flags&flagRetry != 0, NoDeadlock: flags&flagNoDeadlock != 0,
		Priority: int32(r.upTo(2*MaxPriority, "priority")) - MaxPriority, Once: r.millis(), Age: r.millis(),
	}
	for range r.count(MaxInside, 2, "inherited holds") {
		x.Inside = append(x.Inside, Outer{Fence: Fence(r.uvarint()), ID: r.id()})
	}
	if flags&flagNotice != 0 {
		x.Notice = Millis(r.upTo(uint64(MaxNotice), "notice"))
		if x.Notice == 0 {
			r.fail("a notice of 0")
		}
	}
	if flags&flagFailover != 0 {
		x.Failover = Millis(r.upTo(uint64(MaxFailover), "failover time"))
		if x.Failover == 0 {
			r.fail("a failover time of 0")
		}
	}
	if flags&flagTerms != 0 {
		x.Terms = r.terms()
	}
	if flags&flagCommand != 0 {
		x.Command = r.text(MaxProgram, "command")
		if x.Command == "" {
			r.fail("an empty command")
		}
	}
	return x
}
