package check

import (
	"slices"
	"strconv"

	"github.com/lockerd/lockerd/jepsen/internal/history"
)

// set checks the final content of the set that the lock protects. An element must be present if its
// write succeeded, and absent if its write was refused. If the outcome of the write is unknown,
// either is right. The set must have no element that was never written.
func set(in Input, pairs []history.Pair) Result {
	r := Result{Verdict: Pass}
	written := map[int]bool{}
	for _, p := range pairs {
		if p.Call.F != history.Write {
			continue
		}
		v, err := strconv.Atoi(p.Call.Value)
		if err != nil {
			r.problem(p.Call.Index, "op %d: element %q is not a number", p.Call.Index, p.Call.Value)
			continue
		}
		written[v] = true
		there := slices.Contains(in.End.Set, v)
		r.Looked++
		switch {
		case p.Type() == history.OK && !there:
			r.problem(p.Return.Index, "element %d was written under fence %d (op %d), but is missing", v, p.Call.Fence, p.Return.Index)
		case p.Type() == history.Fail && there:
			r.problem(p.Return.Index, "the write of element %d was refused (op %d), but the element is there", v, p.Return.Index)
		}
	}
	for _, v := range in.End.Set {
		if !written[v] {
			r.problem(0, "element %d is there, but was never written", v)
		}
	}
	return r
}
