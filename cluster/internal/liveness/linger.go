package liveness

import (
	"github.com/lockerd/lockerd/internal/host/family"
	"github.com/lockerd/lockerd/pidprobe"
)

// lingering goes on watching the process whose last hold ended most recently. Such a process often locks
// again at once, and a new watch would delay that grant by several system calls. [Watch] ignores the
// death of a process without holds and waiters. Watch.mu guards the other fields.
type lingering struct {
	*pidprobe.Watcher
	last   pidprobe.Process
	holder family.Holder // see findHolder
}

// Watch implements Processes.
func (l *lingering) Watch(p pidprobe.Process) error {
	if p == l.last {
		l.last = pidprobe.Process{}
	}
	return l.Watcher.Watch(p)
}

// Unwatch implements Processes.
func (l *lingering) Unwatch(p pidprobe.Process) {
	if p.Start != 0 { // otherwise p may later stand for another process
		p, l.last = l.last, p
	}
	l.Watcher.Unwatch(p)
}
