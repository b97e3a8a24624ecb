package check

import (
	"slices"
	"sort"
	"strings"
	"time"

	"github.com/anishathalye/porcupine"

	"github.com/lockerd/lockerd/jepsen/internal/model"
)

// checkTime limits porcupine's search for one part.
const checkTime = 30 * time.Second

// prefixTime limits porcupine's search for each prefix that shortestIllegal tries.
const prefixTime = 100 * time.Millisecond

// part is a piece of a history that porcupine can judge by itself: the operations on one lock,
// or on a group of locks. Locks are in one group if a request names them together.
type part struct {
	name  string
	model porcupine.Model
	ops   []porcupine.Operation
}

func (p part) check() porcupine.CheckResult {
	return porcupine.CheckOperationsTimeout(p.model, p.ops, checkTime)
}

// parts divides a history. A group of locks shares one part if the group has at most
// model.MostJoint locks, and if each of its acquires is exclusive and has a known outcome.
// Otherwise each lock gets a part of its own, and an operation on several locks becomes one
// operation on each.
func parts(ops []porcupine.Operation) (all []part) {
	for _, group := range groups(ops) {
		locks := locksOf(group)
		if len(locks) > 1 && fitsJointModel(group, locks) {
			all = append(all, part{strings.Join(locks, " "), model.JointLocks, joint(group, locks)})
			continue
		}
		for _, l := range locks {
			all = append(all, single(group, l))
		}
	}
	slices.SortFunc(all, func(a, b part) int { return strings.Compare(a.name, b.name) })
	return all
}

// groups puts two operations into the same group if they name a common lock, directly or
// through other operations.
func groups(ops []porcupine.Operation) map[string][]porcupine.Operation {
	parent := map[string]string{}
	var find func(l string) string
	find = func(l string) string {
		if p, ok := parent[l]; ok && p != l {
			root := find(p)
			parent[l] = root
			return root
		}
		parent[l] = l
		return l
	}
	for _, op := range ops {
		locks := named(op)
		for _, l := range locks {
			parent[find(l)] = find(locks[0])
		}
	}
	m := map[string][]porcupine.Operation{}
	for _, op := range ops {
		root := find(op.Input.(model.Input).Locks[0])
		m[root] = append(m[root], op)
	}
	return m
}

// named returns the locks that an operation requests or gets.
func named(op porcupine.Operation) []string {
	return slices.Concat(op.Input.(model.Input).Locks, op.Output.(model.Output).Locks)
}

func locksOf(ops []porcupine.Operation) (locks []string) {
	for _, op := range ops {
		locks = append(locks, named(op)...)
	}
	slices.Sort(locks)
	return slices.Compact(locks)
}

// fitsJointModel says whether the joint model can judge these operations.
func fitsJointModel(ops []porcupine.Operation, locks []string) bool {
	return len(locks) <= model.MostJoint && !slices.ContainsFunc(ops, func(op porcupine.Operation) bool {
		in, out := op.Input.(model.Input), op.Output.(model.Output)
		return in.Kind == model.Acquire && (in.Mode != "" || out.Status == model.Unknown)
	})
}

// joint converts operations on several locks to operations on one joint state.
func joint(group []porcupine.Operation, locks []string) []porcupine.Operation {
	at := func(names []string) (list []int) {
		for _, l := range names {
			i, _ := slices.BinarySearch(locks, l)
			list = append(list, i)
		}
		return list
	}
	// A free lock may be reserved for a client that waits for all of several locks. Other requests
	// may then be told "busy" (Queue), or get a later lock of their list (no First).
	reserved := slices.ContainsFunc(group, func(op porcupine.Operation) bool {
		in := op.Input.(model.Input)
		return in.All && len(in.Locks) > 1
	})
	ops := slices.Clone(group)
	for i, op := range ops {
		in, out := op.Input.(model.Input), op.Output.(model.Output)
		in.At, in.Queue, in.First = at(in.Locks), in.Queue || reserved && !in.All, in.First && !reserved
		out.At = at(out.Locks)
		ops[i].Input, ops[i].Output = in, out
	}
	return linkGrants(ops)
}

// single returns the part for one lock of a group. The part consists of the group's operations on
// this lock.
func single(group []porcupine.Operation, lock string) part {
	p := part{name: lock, model: model.Lock}
	modes := map[string]bool{}
	for _, op := range group {
		in, out := op.Input.(model.Input), op.Output.(model.Output)
		touched := in.Locks
		if in.Kind == model.Acquire && out.Status == model.OK {
			touched = out.Locks
		}
		if !slices.Contains(touched, lock) || in.All && out.Status == model.Busy {
			continue // "busy" for all of several locks does not say which one is held
		}
		if in.Kind == model.Acquire {
			modes[in.Mode] = true
		}
		in.Lock, in.Locks, out.Locks = lock, nil, nil
		op.Input, op.Output = in, out
		p.ops = append(p.ops, op)
	}
	if modes[model.Shared] || modes[model.Slots] {
		p.model = model.PermitLock
		for i, op := range p.ops {
			in := op.Input.(model.Input)
			in.Queue = len(modes) > 1
			p.ops[i].Input = in
		}
		p.ops = linkGrants(p.ops)
	}
	return p
}

// linkGrants sets Input.Prev of each grant to the fence of the previous grant.
func linkGrants(ops []porcupine.Operation) []porcupine.Operation {
	var tokens []uint64
	granted := func(op porcupine.Operation) (uint64, bool) {
		in, out := op.Input.(model.Input), op.Output.(model.Output)
		return out.Token, in.Kind == model.Acquire && out.Status == model.OK
	}
	for _, op := range ops {
		if t, ok := granted(op); ok {
			tokens = append(tokens, t)
		}
	}
	slices.Sort(tokens)
	tokens = slices.Compact(tokens)
	for i, op := range ops {
		if t, ok := granted(op); ok {
			if n, _ := slices.BinarySearch(tokens, t); n > 0 {
				in := op.Input.(model.Input)
				in.Prev = tokens[n-1]
				ops[i].Input = in
			}
		}
	}
	return ops
}

// prefix describes the beginning of a part, up to the time until.
type prefix struct {
	count int
	until time.Duration
	last  string
	index int // the last operation's index in the history
}

// shortestIllegal returns the shortest prefix of p that is not linearizable, found by binary
// search. p itself must not be linearizable.
//
// A prefix is the history as it was known at some moment; see knownAt. Operations that had returned
// keep their outcome, and operations that were still open get an unknown one. If an open acquire
// was granted later, it may already have taken effect, but only with the fence and the locks of that
// grant. Open reads are left out, and so are open requests that were refused later: they change
// nothing. So every prefix of a legal history is legal.
func (p part) shortestIllegal() prefix {
	ops := p.ops
	var moments []int64 // when operations returned
	for _, op := range ops {
		if op.Return < model.Forever {
			moments = append(moments, op.Return)
		}
	}
	slices.Sort(moments)
	// If porcupine runs out of time, the prefix counts as legal, and the result may be a longer
	// prefix than necessary.
	i := sort.Search(len(moments)-1, func(i int) bool {
		cut := knownAt(ops, time.Duration(moments[i]))
		return porcupine.CheckOperationsTimeout(p.model, cut, prefixTime) == porcupine.Illegal
	})
	hi := moments[i]
	cut := knownAt(ops, time.Duration(hi))
	n := prefix{count: len(cut), until: time.Duration(hi)}
	var at int64 = -1
	for _, op := range cut {
		if op.Return <= hi && op.Return > at {
			at = op.Return
			n.last = p.model.DescribeOperation(op.Input, op.Output)
			n.index = op.Input.(model.Input).Index
		}
	}
	return n
}

// knownAt returns the history as it was known at time t.
func knownAt(ops []porcupine.Operation, t time.Duration) []porcupine.Operation {
	var cut []porcupine.Operation
	for _, op := range ops {
		in := op.Input.(model.Input)
		switch {
		case op.Return <= int64(t):
			cut = append(cut, op)
		case op.Call <= int64(t) && in.Kind != model.Read:
			out := op.Output.(model.Output)
			if out.Status == model.OK || out.Status == model.Unknown {
				op.Return = model.Forever // it may have taken effect by then
				out.Status = model.Unknown
				op.Output = out
				cut = append(cut, op)
			}
		}
	}
	return cut
}
