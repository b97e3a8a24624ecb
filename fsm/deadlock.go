package fsm

import (
	"fmt"
	"slices"
	"strings"
)

// maxSearch bounds the search for a deadlock, in edges of its graph. The search assumes that the
// claims it has not reached are able to end. So it may miss a huge deadlock, but never reports a
// false one.
const maxSearch = 8192

// step is a node in the graph of a search for a deadlock. Each step stands for a statement, such as
// "this hold cannot end"; the stepKind constants list the statements. A step is called stuck if its
// statement is true, and free otherwise. A step is stuck if enough of the steps that it depends on
// are stuck.
type step struct {
	stepKey
	need     int     // the weight of stuck dependencies at which this step is stuck
	on       []*step // its dependencies: the steps that it depends on
	users    []*step // the steps that depend on it
	stuck    int     // the weight of its dependencies that are not yet known to be free
	expanded bool    // explore has set step.on and step.need
	from     *step   // the previous step on the shortest path from the new waiter
}

type stepKey struct {
	kind   stepKind
	claim  *claim // for stepClaim
	seat   *seat  // for stepSeat and stepQueue
	lock   *lock  // for stepHolders
	demand demand // for stepHolders
}

type stepKind uint8

const (
	stepClaim   stepKind = iota // a hold cannot end, or a waiter cannot be granted
	stepSeat                    // a waiter cannot get one of its locks
	stepQueue                   // the waiter at this place in a queue (seat), or one ahead of it, cannot be granted
	stepHolders                 // the holders of a lock never leave room for this demand
)

func (s *step) isStuck() bool { return s.expanded && s.stuck >= s.need }

// weight returns how much a dependency counts. That is 1, but the holder of a pool counts by its slots.
func (s *step) weight(dep *step) int {
	if s.kind != stepHolders || s.demand.mode != Slots || dep.claim.hold.Mode != Slots {
		return 1
	}
	switch h := dep.claim.hold; {
	case !s.demand.fits(h.Take(), h.Slots):
		return int(s.demand.count) // this holder alone is in the way
	case h.Under() != 0:
		return 0 // several guests may share the same slots
	default:
		return int(h.Take())
	}
}

// deadlock describes the cycle that a waiter is part of, and returns the locks that the text names.
// Without a cycle, both results are empty.
func (m *Machine) deadlock(c *claim) (text string, locks []string) {
	if len(c.wait.Request.Inside) == 0 {
		return "", nil // no hold depends on this waiter
	}
	steps := m.explore(c)
	// Assume that every step is stuck. Mark a step as free if fewer than step.need of its
	// dependencies are stuck, and repeat until nothing changes.
	free := slices.DeleteFunc(slices.Clone(steps), (*step).isStuck)
	for i := 0; i < len(free); i++ {
		for _, user := range free[i].users {
			was := user.isStuck()
			if user.stuck -= user.weight(free[i]); was && !user.isStuck() {
				free = append(free, user)
			}
		}
	}
	// Search the stuck steps breadth first, for the shortest path from the waiter back to itself.
	root := steps[0]
	for next := []*step{root}; len(next) > 0 && root.isStuck() && root.from == nil; next = next[1:] {
		for _, s := range next[0].on {
			if s.isStuck() && s.from == nil {
				s.from = next[0]
				next = append(next, s)
			}
		}
	}
	if root.from == nil {
		return "", nil
	}
	return describeCycle(root)
}

// explore builds the graph of the holds and waiters that block a waiter, the nearest first. The
// first step is the waiter's.
func (m *Machine) explore(c *claim) []*step {
	steps := []*step{{stepKey: stepKey{claim: c}}}
	known := map[stepKey]*step{steps[0].stepKey: steps[0]}
	for i, left := 0, maxSearch; i < len(steps) && left > 0; i++ {
		s := steps[i]
		s.need = m.dependencies(s.stepKey, func(key stepKey) bool {
			dep := known[key]
			if dep == nil {
				dep = &step{stepKey: key}
				known[key] = dep
				steps = append(steps, dep)
			}
			s.on, dep.users = append(s.on, dep), append(dep.users, s)
			s.stuck += s.weight(dep)
			left--
			return left > 0
		})
		s.expanded = true
	}
	return steps
}

// dependencies calls add for each step that s depends on. It returns how many of them must be stuck
// for s to be stuck. If add returns false, the two lists that can be long are cut short: the holders
// of a lock, and the waiters that run inside a hold.
func (m *Machine) dependencies(s stepKey, add func(stepKey) bool) (need int) {
	switch {
	case s.kind == stepClaim && s.claim.hold != nil:
		h := s.claim.hold
		for _, inner := range m.inner[Outer{h.Fence, h.ID}] {
			if !add(stepKey{claim: inner}) {
				break
			}
		}
	case s.kind == stepClaim:
		for i := range s.claim.seats {
			add(stepKey{kind: stepSeat, seat: &s.claim.seats[i]})
		}
		return len(s.claim.seats) - s.claim.wait.Request.names() + 1
	case s.kind == stepHolders:
		return s.lock.blockingHolders(s.demand, add)
	default: // stepSeat or stepQueue
		c := s.seat.claim
		if s.kind == stepSeat {
			add(stepKey{kind: stepHolders, lock: s.seat.lock, demand: m.demand(&c.wait.Request, s.seat.lock.name)})
		} else {
			add(stepKey{claim: c})
		}
		if !c.aside && s.seat.prev != nil {
			add(stepKey{kind: stepQueue, seat: s.seat.prev})
		}
	}
	return 1
}

// blockingHolders does the work of dependencies for a stepHolders.
func (l *lock) blockingHolders(d demand, add func(stepKey) bool) (need int) {
	if l.holders.head == nil {
		return 1
	}
	held, _ := l.holders.head.claim.mode()
	if held == Shared && d.mode == Shared {
		return 1
	}
	for holder := l.holders.head; holder != nil && add(stepKey{claim: holder.claim}); {
		holder = holder.next
	}
	if held == Slots && d.mode == Slots {
		return int(d.count - d.take + 1)
	}
	return 1
}

// describeCycle names every hold and every wait of the cycle that leads from root back to root.
// The text fits into Result.Reason.
func describeCycle(root *step) (text string, locks []string) {
	path := []*step{root.from}
	for s := root.from; s != root; s = s.from {
		path = append(path, s.from)
	}
	slices.Reverse(path)
	var parts []string
	var named [][]string // the locks that each element of parts mentions
	for i, s := range path {
		if s.kind != stepSeat {
			continue
		}
		// In the path, a stepSeat follows the step of its waiter. That step follows either the hold
		// that the waiter runs inside, or a stepQueue.
		waiter, before := path[i-1], path[(i-2+len(path))%len(path)]
		who := brief(waiter.claim.claimant().owner) + " is earlier in the queue"
		named = append(named, []string{s.seat.lock.name})
		if before.kind == stepClaim {
			named[len(parts)] = append(named[len(parts)], before.from.lock.name)
			who = brief(before.claim.hold.Owner) + " holds " + brief(before.from.lock.name)
		}
		parts = append(parts, who+" and waits for "+brief(s.seat.lock.name))
	}
	for n := min(len(parts), MaxReason/len(`"" holds "a" and waits for "b"`)); ; n-- {
		text = strings.Join(parts[:n], "; ")
		if n < len(parts) {
			text += fmt.Sprintf("; and %d more", len(parts)-n)
		}
		if len(text) <= MaxReason {
			var all names
			all.add(slices.Concat(named[:n]...)...)
			return text, all.list
		}
	}
}

// addInner enters a waiter in Machine.inner, under each hold that its request names in Inside.
func (m *Machine) addInner(c *claim) {
	for _, o := range c.wait.Request.Inside {
		if i, found := slices.BinarySearchFunc(m.inner[o], c, byAge); !found {
			m.inner[o] = slices.Insert(m.inner[o], i, c)
		}
	}
}

func (m *Machine) removeInner(c *claim) {
	for _, o := range c.wait.Request.Inside {
		if i, found := slices.BinarySearchFunc(m.inner[o], c, byAge); found {
			m.inner[o] = slices.Delete(m.inner[o], i, i+1)
		}
		if len(m.inner[o]) == 0 {
			delete(m.inner, o)
		}
	}
}
