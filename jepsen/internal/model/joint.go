package model

import (
	"fmt"
	"slices"
	"strings"

	"github.com/anishathalye/porcupine"
)

// MostJoint is the maximum number of locks in a joint state.
const MostJoint = 8

// JointEntry is one lock of a joint state.
type JointEntry struct {
	Owner string // empty when free
	Token uint64 // the hold's fence; 0 if the lock is free, or if the fence is not known yet
}

// Joint is the common state of a group of locks. The locks are checked together because one request
// can name several of them. That request wants either any one of its locks, or all of them. The
// type Joint is comparable, so that porcupine can compare states with ==.
type Joint struct {
	Locks [MostJoint]JointEntry
	Last  uint64 // greatest token granted so far for any of them
}

// stepJoint is the specification of a group of locks; see Joint. Each operation is one step,
// however many locks it names.
//
// A request for any of several locks takes one of them. It may be told "busy" only if other
// clients hold all of them at the same moment. A request for all takes all at the same moment.
// It may be told "busy" only if another client holds at least one. If Input.Queue is set,
// "busy" is always allowed, because earlier requests may be waiting for the locks.
func stepJoint(s Joint, in Input, out Output) (bool, Joint) {
	switch in.Kind {
	case Acquire:
		return s.acquire(in, out)
	case Release:
		held := len(in.At) > 0
		for _, i := range in.At {
			t := s.Locks[i].Token
			held = held && s.Locks[i].Owner == in.Client && (in.Token == 0 || t == 0 || t == in.Token)
		}
		switch {
		case held && out.Status != NotHeld:
			return true, s.free(in.At)
		case out.Status == OK:
			return in.Repeated, s
		}
		return out.Status == Unknown || !held, s
	case Expire:
		held, tokenUnknown := len(in.At) > 0, len(in.At) > 0
		for _, i := range in.At {
			held = held && s.Locks[i].Owner != "" && s.Locks[i].Token == in.Token
			tokenUnknown = tokenUnknown && s.Locks[i].Owner != "" && s.Locks[i].Token == 0 && in.Token > s.Last
		}
		switch {
		case out.Status == NotHeld:
			return !held, s
		case held:
			return true, s.free(in.At)
		case tokenUnknown:
			next := s.free(in.At)
			next.Last = in.Token
			return true, next
		}
		return out.Status == Unknown, s
	case Break:
		next := s
		was := s.Locks[in.At[0]]
		for i, o := range s.Locks {
			if was.Owner != "" && o == was {
				next.Locks[i] = JointEntry{} // a break ends the hold on all its locks
			}
		}
		return out.Status == Unknown || was.Owner == out.Owner, next
	case Read:
		return out.Status == Unknown || s.Locks[in.At[0]].Owner == out.Owner, s
	}
	return false, s
}

func (s Joint) acquire(in Input, out Output) (bool, Joint) {
	if out.Status == Busy {
		busy := func(i int) bool { o := s.Locks[i].Owner; return o != "" && o != in.Client }
		if in.All {
			return in.Queue || slices.ContainsFunc(in.At, busy), s
		}
		return in.Queue || !slices.ContainsFunc(in.At, func(i int) bool { return !busy(i) }), s
	}
	grant := len(out.At) > 0 && out.Token > s.Last && s.Last >= in.Prev && s.matchesRequest(in, out)
	repeated := len(out.At) > 0
	next := s
	for _, i := range out.At {
		grant = grant && s.Locks[i].Owner == ""
		repeated = repeated && s.Locks[i] == JointEntry{in.Client, out.Token}
		next.Locks[i] = JointEntry{in.Client, out.Token}
	}
	next.Last = max(s.Last, out.Token)
	if grant || repeated {
		return true, next
	}
	return out.Status == Unknown, s
}

// matchesRequest says whether the grant is what the request asked for: all locks, or one of them.
// If in.First is set, the grant must be for the first free lock.
func (s Joint) matchesRequest(in Input, out Output) bool {
	if in.All {
		missing := func(i int) bool { return !slices.Contains(out.At, i) }
		return len(out.At) == len(in.At) && !slices.ContainsFunc(in.At, missing)
	}
	if len(out.At) != 1 {
		return false
	}
	for _, i := range in.At {
		switch {
		case i == out.At[0]:
			return true
		case in.First && s.Locks[i].Owner == "":
			return false
		}
	}
	return false
}

func (s Joint) free(at []int) Joint {
	for _, i := range at {
		s.Locks[i] = JointEntry{}
	}
	return s
}

// JointLocks checks the history of a group of locks; see Joint.
var JointLocks = porcupine.Model{
	Init: func() any { return Joint{} },
	Step: func(st, in, out any) (bool, any) {
		ok, s := stepJoint(st.(Joint), in.(Input), out.(Output))
		return ok, s
	},
	Equal: func(a, b any) bool { return a.(Joint) == b.(Joint) },
	Hash: func(a any) uint64 {
		s := a.(Joint)
		h := s.Last
		for _, o := range s.Locks {
			h = hash(h*golden^o.Token, o.Owner)
		}
		return h
	},
	DescribeOperation: describe,
	DescribeState: func(st any) string {
		var all []string
		for i, o := range st.(Joint).Locks {
			if o.Owner != "" {
				all = append(all, fmt.Sprintf("%d: %s #%d", i, o.Owner, o.Token))
			}
		}
		return strings.Join(all, ", ")
	},
}
