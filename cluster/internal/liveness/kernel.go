package liveness

import (
	"github.com/lockerd/lockerd/internal/host/family"
	"github.com/lockerd/lockerd/internal/host/pidfd"
	"github.com/lockerd/lockerd/pidprobe"
)

// kernel is the [Processes] of the real host.
//
// After Linger, it goes on watching the process whose last hold ended most recently. Such a process often locks
// again at once, and a new watch would delay that grant by several system calls. The caller's mutex guards the fields.
type kernel struct {
	*pidprobe.Watcher
	lingers bool
	last    pidprobe.Process
}

// OpenKernel returns the processes of this host. The arguments are those of [pidprobe.NewWatcher].
func OpenKernel(dead func(pidprobe.Process), warn func(error)) (Processes, error) {
	w, err := pidprobe.NewWatcher(dead, warn)
	if err != nil {
		return nil, err
	}
	return &kernel{Watcher: w}, nil
}

func (k *kernel) Linger() { k.lingers = true }

func (k *kernel) Watch(p pidprobe.Process) error {
	if p == k.last {
		k.last = pidprobe.Process{}
	}
	return k.Watcher.Watch(p)
}

func (k *kernel) Unwatch(p pidprobe.Process) {
	if k.lingers && p.Start != 0 { // without a start time, p may later stand for another process
		p, k.last = k.last, p
	}
	k.Watcher.Unwatch(p)
}

func (*kernel) KnowsNamespaces() bool { return true }

func (*kernel) KnowsChildren() bool { return true }

func (*kernel) FindHolder(p pidprobe.Process) *family.Holder {
	h := family.Find(family.ID{PID: p.PID})
	if h == nil || p.Start != 0 && p.Start != unshifted(h.Start) {
		return nil
	}
	return h
}

func (*kernel) WatchExit(p pidprobe.Process) Exit { return pidfd.WatchExit(int(p.PID)) }

func (*kernel) WatchStatus(p pidprobe.Process) ExitStatus { return pidfd.WatchExit(int(p.PID)) }
