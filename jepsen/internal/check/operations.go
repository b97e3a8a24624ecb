package check

import (
	"slices"
	"time"

	"github.com/anishathalye/porcupine"

	"github.com/lockerd/lockerd/jepsen/internal/history"
	"github.com/lockerd/lockerd/jepsen/internal/model"
)

// operationsOf converts a history to the input of the model. It never changes what clients were
// told.
//
// If a server's event shows what became of an operation with an unknown outcome, Operations uses
// that outcome. The operation took effect no later than the earliest such event.
//
// If loses is true, a hold may end without a release. If it ends during a gap in the event streams of
// all servers, no event shows the end. For each hold that may have ended unseen, Operations adds an
// Expire with an unknown outcome.
func operationsOf(pairs []history.Pair, a *audit, loses bool) []porcupine.Operation {
	c := newConverter(pairs, a)
	for _, p := range pairs {
		switch f := p.Call.F; {
		case f == history.Acquire:
			c.addAcquire(p)
		case f == history.Release:
			c.addRelease(p)
		case f == history.Break && p.Call.Fence != 0:
			c.addJanitorBreak(p)
		case f == history.Break:
			c.addBreak(p)
		case f == history.Read && p.Type() == history.OK:
			c.add(p.Call, p.Call.Locks[:1], model.Input{Kind: model.Read}, model.Output{Owner: p.Return.Owner}, p.End())
		}
	}
	c.addUntoldGrants()
	if loses {
		c.addUnseenEnds(pairs)
	}
	c.addRemainingEnds()
	return c.ops
}

// converter builds the result of Operations.
type converter struct {
	audit  *audit
	queues map[string][]queueWait // by lock
	told   map[uint64]bool        // fences of grants that clients were told of
	broken map[uint64]bool        // fences of holds whose break was confirmed to a client

	// These fields grow while operations are added.
	ops      []porcupine.Operation
	asked    map[uint64]time.Duration // by fence: when its acquire was called
	ended    map[uint64]bool          // fences of holds whose end is already in ops
	breakers map[string]bool          // names of breakers whose break is already in ops
	unknown  map[string]history.Op    // by user: the call of the acquire with an unknown outcome
}

func newConverter(pairs []history.Pair, a *audit) *converter {
	c := &converter{
		audit: a, queues: queueWaits(pairs), told: map[uint64]bool{}, broken: map[uint64]bool{},
		asked: map[uint64]time.Duration{}, ended: map[uint64]bool{}, breakers: map[string]bool{}, unknown: map[string]history.Op{},
	}
	for _, p := range pairs {
		if granted(p) {
			c.told[p.Return.Fence] = true
			c.asked[p.Return.Fence] = p.Call.Time
		}
		if p.Call.F == history.Break && p.Type() == history.OK {
			c.broken[p.Call.Fence] = true
		}
	}
	return c
}

// add adds an operation on locks. end is the time of its return.
func (c *converter) add(call history.Op, locks []string, in model.Input, out model.Output, end time.Duration) {
	in.Locks, in.Index = locks, call.Index
	c.ops = append(c.ops, porcupine.Operation{ClientId: call.Process, Input: in, Call: int64(call.Time), Output: out, Return: int64(end)})
}

func (c *converter) addAcquire(p history.Pair) {
	in := model.Input{
		Kind: model.Acquire, Client: p.Call.Owner, Mode: p.Call.Mode, Slots: p.Call.Slots,
		All: p.Call.All, First: p.Call.Try && !p.Call.All,
	}
	switch p.Type() {
	case history.OK:
		c.add(p.Call, p.Call.Locks, in, model.Output{Token: p.Return.Fence, Locks: p.Return.Locks}, p.End())
	case history.Fail:
		if p.Return.Error != history.Busy {
			return // refused for a reason other than the lock's state
		}
		// A free lock may be reserved for a client that waits for several locks.
		in.Queue = in.All && mayHaveQueue(p, c.queues)
		c.add(p.Call, p.Call.Locks, in, model.Output{Status: model.Busy}, p.End())
	default:
		c.unknown[p.Call.Owner] = p.Call
		seen := slices.ContainsFunc(c.audit.byOwner[p.Call.Owner], func(e history.Event) bool { return !c.told[e.Fence] })
		if seen || c.audit.complete {
			return // addUntoldGrants adds its grant, or there was no grant
		}
		c.add(p.Call, p.Call.Locks, in, model.Output{Status: model.Unknown}, history.Forever)
	}
}

func (c *converter) addRelease(p history.Pair) {
	f := p.Call.Fence
	e, seen := c.audit.ends[f]
	byOwner := seen && e.Cause == "owner"
	in := model.Input{Kind: model.Release, Client: p.Call.Owner, Token: f}
	in.Repeated = seen && !byOwner || !seen && !c.audit.complete
	end, out := p.End(), model.Output{}
	switch {
	case p.Type() == history.OK:
		c.ended[f] = c.ended[f] || byOwner
	case p.Type() == history.Fail:
		if p.Call.Lease > 0 || p.Call.Limit > 0 {
			// This failure does not prove that the hold had ended. The client gives a hold up as
			// lost when the limit or lease runs out on its own clock, but the servers may keep the
			// hold longer.
			return
		}
		out.Status = model.NotHeld
	case byOwner: // only the event shows that the release took effect
		end = max(e.Time, p.Call.Time)
		c.ended[f] = true
	case seen:
		return // the hold ended in another way; see addRemainingEnds
	default:
		out.Status = model.Unknown
	}
	c.add(p.Call, p.Call.Locks, in, out, end)
}

// addJanitorBreak adds a break with a fence, which ends only that hold. Such a break comes from the
// janitor; see package workload.
func (c *converter) addJanitorBreak(p history.Pair) {
	f := p.Call.Fence
	e, seen := c.audit.ends[f]
	byBreak := seen && e.Cause == "broken"
	in := model.Input{Kind: model.Expire, Client: "janitor", Token: f, Owner: p.Call.Owner}
	end, out := p.End(), model.Output{}
	switch {
	case p.Type() == history.OK:
		c.ended[f] = true
	case p.Type() == history.Fail:
		out.Status = model.NotHeld
	case seen && !byBreak:
		return
	case byBreak && !c.broken[f] && !c.ended[f]: // no other break ended this hold
		end = max(e.Time, p.Call.Time)
		c.ended[f] = true
	default:
		out.Status = model.Unknown
	}
	c.add(p.Call, p.Call.Locks, in, out, end)
}

// addBreak adds a break without a fence, which ends any hold of its lock. It leaves out a break with
// an unknown outcome. If that break took effect, addRemainingEnds adds the ends of the holds.
func (c *converter) addBreak(p history.Pair) {
	if p.Type() == history.OK {
		c.breakers[p.Call.Value] = true
		c.add(p.Call, p.Call.Locks[:1], model.Input{Kind: model.Break, Client: p.Call.Value}, model.Output{Owner: p.Return.Owner}, p.End())
	}
}

// serverProcess is the process number of operations that no client did.
const serverProcess = 1 << 30

// serverCall makes up the call of an operation that no client did.
func serverCall(at time.Duration) history.Op { return history.Op{Process: serverProcess, Time: at} }

// addUntoldGrants adds the grants that only the events show.
func (c *converter) addUntoldGrants() {
	for f, e := range c.audit.grants {
		if c.told[f] {
			continue
		}
		call, ok := c.unknown[e.Owner]
		if !ok {
			// No call explains this grant, so it may have happened at any time before its event.
			call = history.Op{Locks: e.Locks, All: len(e.Locks) > 1}
		}
		c.asked[f] = call.Time
		in := model.Input{Kind: model.Acquire, Client: e.Owner, Mode: call.Mode, Slots: call.Slots, All: call.All}
		c.add(serverCall(call.Time), call.Locks, in, model.Output{Token: f, Locks: e.Locks}, max(e.Time, call.Time))
	}
}

// addUnseenEnds adds an Expire with an unknown outcome for each hold that may have ended unseen.
func (c *converter) addUnseenEnds(pairs []history.Pair) {
	for _, p := range pairs {
		if granted(p) && c.audit.mayHaveEndedUnseen(p) {
			in := model.Input{Kind: model.Expire, Client: "unseen", Token: p.Return.Fence, Owner: p.Call.Owner}
			c.add(serverCall(p.Call.Time), p.Return.Locks, in, model.Output{Status: model.Unknown}, history.Forever)
		}
	}
}

// addRemainingEnds adds an Expire for each reported end that no operation in c.ops explains. It must
// be the last step.
func (c *converter) addRemainingEnds() {
	for f, e := range c.audit.ends {
		if c.ended[f] || e.By != "" && c.breakers[e.By] {
			continue
		}
		in := model.Input{Kind: model.Expire, Client: e.Cause, Token: f, Owner: e.Owner}
		c.add(serverCall(min(c.asked[f], e.Time)), e.Locks, in, model.Output{}, e.Time)
	}
}

// queueWait is the time in which a request may have been queued.
type queueWait struct {
	owner    string
	from, to time.Duration
}

// queueWaits returns when requests may have been queued, by lock. A request that was not
// granted may stay queued for ever.
func queueWaits(pairs []history.Pair) map[string][]queueWait {
	m := map[string][]queueWait{}
	for _, p := range pairs {
		if p.Call.F != history.Acquire || p.Call.Try {
			continue
		}
		w := queueWait{p.Call.Owner, p.Call.Time, history.Forever}
		if p.Type() == history.OK {
			w.to = p.End()
		}
		for _, l := range p.Call.Locks {
			m[l] = append(m[l], w)
		}
	}
	return m
}

// mayHaveQueue says whether another user may have waited for one of the operation's locks.
func mayHaveQueue(p history.Pair, queues map[string][]queueWait) bool {
	return slices.ContainsFunc(p.Call.Locks, func(l string) bool {
		return slices.ContainsFunc(queues[l], func(w queueWait) bool {
			return w.owner != p.Call.Owner && w.from <= p.End() && p.Call.Time <= w.to
		})
	})
}
