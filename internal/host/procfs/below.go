package procfs

import "iter"

// Below lists the descendants of a process, each with its parent, and parents first. With [ListsChildren],
// no process can hold it up, whereas a read of a stat file may wait for the end of an execve(2).
func Below(root int) iter.Seq2[int, int] {
	return func(yield func(pid, parent int) bool) {
		childrenOf, seen := ChildLister(), map[int]bool{root: true}
		for next := []int{root}; len(next) > 0; next = next[1:] {
			children, _ := childrenOf(Of(next[0]))
			for _, pid := range children {
				if seen[pid] {
					continue
				}
				seen[pid], next = true, append(next, pid)
				if !yield(pid, next[0]) {
					return
				}
			}
		}
	}
}
