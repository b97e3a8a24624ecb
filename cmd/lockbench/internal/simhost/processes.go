package simhost

import (
	"sync"

	"github.com/lockerd/lockerd/cluster"
	"github.com/lockerd/lockerd/pidprobe"
)

// processes stands for the kernel of a host. A process lives until kill is called.
type processes struct {
	cluster.PIDsOnly
	mu      sync.Mutex
	killed  map[int32]bool
	watched map[int32]pidprobe.Process
	report  func(pidprobe.Process) // to the present agent
}

func (k *processes) open(dead func(pidprobe.Process), _ func(error)) (cluster.Processes, error) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.report, k.watched = dead, make(map[int32]pidprobe.Process)
	return k, nil
}

func (k *processes) kill(pid int32) {
	k.mu.Lock()
	k.killed[pid] = true
	p, watched := k.watched[pid]
	report := k.report
	k.mu.Unlock()
	if watched {
		report(p)
	}
}

func (k *processes) Watch(p pidprobe.Process) error {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.killed[p.PID] {
		return pidprobe.ErrDead
	}
	k.watched[p.PID] = p
	return nil
}

func (k *processes) Unwatch(p pidprobe.Process) {
	k.mu.Lock()
	defer k.mu.Unlock()
	delete(k.watched, p.PID)
}

func (*processes) Identify(p pidprobe.Process) (pidprobe.Process, error) { return p, nil }
func (*processes) Close() error                                          { return nil }
