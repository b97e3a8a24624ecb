package fsm

import (
	"errors"
	"math"
)

// FormatCalls is the first format with [Call], [Accepted] and Selection.Job.
const FormatCalls = 10

// formatSameJob is the first format with Acquire.ImpliedName, in which guests count for the alternatives of their
// parents, and in which results withstand a step of the leader's clock.
const formatSameJob = 11

// Call says which work a request is for. It is dropped below [FormatCalls]. A client that states no Call gets the
// rules of [FormatResults]. Every running job has its own Call, so the size of this type counts.
type Call struct {
	Name   string `json:",omitempty"` // of the job, at most MaxName bytes; may be empty
	Digest uint64 `json:",omitempty"` // of the locks, the host, the directory and the words; 0 only in the zero value

	// Former is the CRC-32 of another Command that an earlier client may have stated for the same words.
	Former uint32 `json:",omitempty"`

	// Age is the time in milliseconds from the beginning of the call to its request. In a hold, it reaches to the
	// grant. The largest value stands for all longer times.
	Age uint32 `json:",omitempty"`
}

func (c *Call) stated() bool { return c.Digest != 0 }

func (c *Call) growOlder(by Millis) { c.Age = uint32(min(Millis(c.Age)+by, math.MaxUint32)) }

func (c *Call) tagged(t *tags) {
	if !t.reads && *c == (Call{}) { // every request passes here several times
		return
	}
	t.text(160, &c.Name, MaxName)
	t.number(161, &c.Digest)
	t.smallNumber(162, &c.Former)
	t.smallNumber(163, &c.Age)
}

func (c *Call) fields(f *fields) {
	f.text(&c.Name, MaxName, "job name")
	numberField(f, &c.Digest)
	boundedField(f, &c.Former, math.MaxUint32, "former command")
	boundedField(f, &c.Age, math.MaxUint32, "age of a call")
}

func (c *Call) validate() error {
	switch {
	case *c == Call{}:
		return nil
	case !c.stated():
		return errors.New("a job needs the digest of its call")
	}
	return checkText("job name", c.Name, MaxName)
}

// callAtGrant returns the Call for a hold that begins now. w is its waiter, or nil.
func (m *Machine) callAtGrant(c Call, w *Wait) Call {
	if !c.stated() || w == nil {
		return c
	}
	waited := m.unix - min(m.unix, w.Asked.Unix)
	if m.format >= formatSameJob {
		waited = m.clock.Between(w.Since, m.now)
	}
	age := Millis(c.Age) + waited
	if m.format >= formatLedger && w.Request.Wants().Newest { // its Since may be that of a waiter that it has replaced
		beforeAsking := Millis(c.Age) - min(Millis(c.Age), w.Request.Age)
		age = min(age, beforeAsking+w.Waited(m.ago(0)))
	}
	c.Age = uint32(min(age, math.MaxUint32))
	return c
}

// steadyTime adds to one of the table's times all that the table had missed until then. Unlike the Unix time, the
// result never goes back. It is 0 below formatSameJob.
func (m *Machine) steadyTime(at Millis) Millis {
	if m.format < formatSameJob {
		return 0
	}
	return at + m.clock.missedBy(at)
}

// began returns the time at which the call of a hold began, on the clock of granted. It is 0 if that is too long ago.
func (c *Call) began(granted Millis) Millis {
	if c.Age == math.MaxUint32 {
		return 0
	}
	return granted - min(granted, Millis(c.Age))
}

// withoutCalls drops the fields that need FormatCalls, if the command can do without them.
func withoutCalls(c Command) Command {
	switch v := c.(type) {
	case Acquire:
		if v.Call.stated() {
			v.Call = Call{}
			return v
		}
	case Release:
		if v.Exit.accepted() {
			status, _ := v.Exit.Status()
			v.Exit = Exited(status)
			return v
		}
	case GiveUp:
		if !v.Lost && v.Exit != ExitNotRun {
			v.FailedCall = FailedCall{}
			return v
		}
	}
	return c
}
