package model

import (
	"fmt"
	"math"

	"github.com/anishathalye/porcupine"
)

// Kind is the kind of an operation.
type Kind uint8

const (
	Acquire Kind = iota // takes locks, with or without waiting
	Release             // by the owner
	Expire              // ends the hold that has Token: a client broke it, or the servers reported its end
	Break               // ends any hold of the lock
	Read                // asks for the owner
)

// Status is the outcome of an operation.
type Status uint8

const (
	OK Status = iota
	Busy
	NotHeld
	Unknown // it may take effect at any later moment, or never
)

// Input is a request.
type Input struct {
	Kind   Kind
	Lock   string // the model Lock partitions a history by this field
	Client string
	Token  uint64 // Release, Expire: the token (fence) of the hold; 0 if the client does not know it
	Owner  string // Expire: the owner of the hold, if known
	Mode   string // Acquire: Shared, Slots, or exclusive if empty
	Slots  int    // Acquire with mode Slots: the maximum number of holders

	// Locks are all the locks that the operation names. For an Acquire, they are in the order of
	// the request. If several locks are checked together, At[i] is the index of Locks[i] in
	// Joint.Locks. If All is set, an Acquire wants all the named locks.
	Locks []string
	At    []int
	All   bool
	// If First is set, an Acquire that wants any one of Locks must get the first of them that is
	// free. First is set only for an Acquire that does not wait.
	First bool
	// If Queue is set, earlier requests may be waiting for the lock. stepJoint then allows the
	// answer "busy" even for a free lock. stepPermits allows that answer even for a held lock
	// that has room for another holder. Step ignores Queue.
	Queue bool
	// Prev is, for an Acquire, the token of the previous grant of the same lock or group of locks.
	// stepJoint and stepPermits allow this grant only after the previous one, which saves porcupine
	// from trying other sequences. Step ignores Prev.
	Prev uint64

	Index int // the operation's index in the history

	// If Repeated is set, a Release may get the answer OK even if the hold ended in another way.
	// Suppose that a client gets no answer, sends its release again, and finds the hold gone. Its
	// first attempt may have ended the hold, so the client may report success.
	Repeated bool
}

// Output is an answer.
type Output struct {
	Status Status
	Owner  string // Read, Break: the owner; empty if the lock was free
	Token  uint64 // Acquire, Read: the token of the hold; 0 if a Read was not told the token
	// Locks are the locks that an Acquire got, and At lists their indexes in Joint.Locks. Token and
	// At may be set even if the status is Unknown. They then describe the grant that the Acquire
	// gets if it takes effect.
	Locks []string
	At    []int
}

// State is the state of one lock. It is comparable, so that porcupine can compare states with
// == and a cheap hash.
type State struct {
	Owner string // empty when free
	Token uint64 // 0 with Owner set: taken by an Acquire of unknown outcome, token not known yet
	Last  uint64 // greatest token granted so far
}

// stepLock is the complete specification of a mutex with owners and fencing tokens. It reports whether
// out is a legal answer to the request in state s, and returns the next state.
func stepLock(s State, in Input, out Output) (bool, State) {
	free := State{Last: s.Last}
	switch in.Kind {
	case Acquire:
		switch out.Status {
		case OK:
			fresh := out.Token > s.Last
			repeated := s.Owner == in.Client && (s.Token == out.Token || s.Token == 0 && fresh)
			if s.Owner == "" && fresh || repeated {
				return true, State{in.Client, out.Token, out.Token}
			}
			return false, s
		case Busy:
			return s.Owner != "" && s.Owner != in.Client, s
		default:
			if s.Owner == "" {
				return true, State{in.Client, 0, s.Last}
			}
			return true, s
		}
	case Release:
		held := s.Owner == in.Client && (in.Token == 0 || s.Token == 0 || s.Token == in.Token)
		switch {
		case held && out.Status != NotHeld:
			return true, free
		case out.Status == OK:
			return in.Repeated, s
		}
		return out.Status == Unknown || !held, s
	case Expire:
		held := s.Owner != "" && s.Token == in.Token
		tokenUnknown := s.Owner != "" && s.Token == 0 && in.Token > s.Last
		switch {
		case out.Status == NotHeld:
			return !held, s
		case held:
			return true, free
		case tokenUnknown:
			return true, State{Last: in.Token}
		}
		return out.Status == Unknown, s
	case Break:
		if out.Status == Unknown {
			return true, free
		}
		return s.Owner == out.Owner, free
	case Read:
		switch {
		case out.Status == Unknown:
			return true, s
		case s.Owner != out.Owner:
			return false, s
		case s.Owner == "" || out.Token == 0 || s.Token == out.Token:
			return true, s
		case s.Token == 0 && out.Token > s.Last:
			return true, State{s.Owner, out.Token, out.Token}
		}
		return false, s
	}
	return false, s
}

// Lock is the model of exclusive locks. It checks each lock separately.
var Lock = porcupine.Model{
	Partition: func(h []porcupine.Operation) [][]porcupine.Operation {
		at := map[string]int{}
		var out [][]porcupine.Operation
		for _, op := range h {
			k := op.Input.(Input).Lock
			i, ok := at[k]
			if !ok {
				i = len(out)
				at[k] = i
				out = append(out, nil)
			}
			out[i] = append(out[i], op)
		}
		return out
	},
	Init: func() any { return State{} },
	Step: func(st, in, out any) (bool, any) {
		ok, s := stepLock(st.(State), in.(Input), out.(Output))
		return ok, s
	},
	Equal: func(a, b any) bool { return a.(State) == b.(State) },
	Hash: func(a any) uint64 {
		s := a.(State)
		return hash(s.Token*golden^s.Last, s.Owner)
	},
	DescribeOperation: describe,
	DescribeState: func(st any) string {
		s := st.(State)
		if s.Owner == "" {
			return fmt.Sprintf("free, last %d", s.Last)
		}
		return fmt.Sprintf("%s #%d", s.Owner, s.Token)
	},
}

// golden is 2^64 divided by the golden ratio. Multiplying by it spreads small numbers over all
// bits.
const golden = 0x9e3779b97f4a7c15

// hash adds s to the FNV-1a hash h.
func hash(h uint64, s string) uint64 {
	for i := range len(s) {
		h = (h ^ uint64(s[i])) * 1099511628211
	}
	return h
}

// Forever is the return time of an operation whose outcome is unknown.
const Forever = math.MaxInt64

func describe(i, o any) string {
	in, out := i.(Input), o.(Output)
	what := [...]string{"acquire", "release", "expire", "break", "read"}[in.Kind]
	end := [...]string{"ok", "busy", "not held", "unknown"}[out.Status]
	switch {
	case in.Kind == Acquire && out.Status == OK:
		end = fmt.Sprintf("#%d", out.Token)
		if len(in.Locks) > 1 {
			end += fmt.Sprintf(" of %v", out.Locks)
		}
	case in.Kind == Read && out.Owner == "":
		end = "free"
	case in.Kind == Read:
		end = out.Owner
	case in.Token != 0:
		what += fmt.Sprintf(" #%d", in.Token)
	}
	if in.Mode != "" {
		what += " " + in.Mode
	}
	if len(in.Locks) > 1 {
		what += fmt.Sprintf(" %v", in.Locks)
	}
	return fmt.Sprintf("%s %s -> %s", in.Client, what, end)
}
