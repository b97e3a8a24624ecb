package jobtree

import "slices"

// Freed lists the orphans and the sessions that keep no lock after the command's end. They have left the job
// for good, with their descendants. One list serves for both, because a session has the pid of its leader.
type Freed []int

// Has reports whether an orphan is freed.
func (f Freed) Has(pid, session int) bool {
	return slices.Contains(f, pid) || slices.Contains(f, session)
}

// Without removes the freed processes and their descendants from a tree, in which parents come first.
func (f Freed) Without(tree []Process) []Process {
	if len(f) == 0 {
		return tree
	}
	gone := make(map[int]bool)
	return slices.DeleteFunc(tree, func(p Process) bool {
		gone[p.PID] = gone[p.Parent] || f.Has(p.PID, p.Session)
		return gone[p.PID]
	})
}

func (f Freed) hasChild(c Child) bool { return f.Has(c.PID, c.Session) }

// inUse drops the numbers that the kernel may give to other processes. Copies of the Progress share the old list.
func (f Freed) inUse(children []Child) (kept Freed) {
	if len(f) == 0 {
		return nil
	}
	used := make(map[int]bool)
	for _, c := range children {
		used[c.PID], used[c.Session] = true, true
	}
	for _, id := range f {
		if used[id] {
			kept, used[id] = append(kept, id), false
		}
	}
	return kept
}

// ownView hides the freed processes from the rules.
type ownView struct {
	View
	freed *Freed
}

func (v ownView) Children() []Child { return slices.DeleteFunc(v.View.Children(), v.freed.hasChild) }
func (v ownView) Adopted() []Child  { return slices.DeleteFunc(v.View.Adopted(), v.freed.hasChild) }
func (v ownView) Tree() []Process   { return v.freed.Without(v.View.Tree()) }

// freeDaemons lets the daemons of a command that was cut short go, unless they must end with the job. That is
// so if the job had to pause, because another job may already have the lock.
func (s *step) freeDaemons() {
	if s.CutShort() && s.Rest != KillRest && !s.doomed() && !s.Held && !s.late {
		s.Daemons, s.Freed = nil, slices.Concat(s.Freed, s.Daemons)
	}
}
