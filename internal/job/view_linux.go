package job

import (
	"slices"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/internal/holding/herd"
	"github.com/lockerd/lockerd/internal/host/kernel"
	"github.com/lockerd/lockerd/internal/host/procfs"
)

// treeOf lists the job below the subreaper root. If processes may be missing, the list ends with an
// entry that pins the job.
func treeOf(root int, job *herd.Progress) (tree []herd.Process) {
	found, complete := walk(root, func(int) bool { return false })
	if !complete && len(found) == 0 && job.Command != 0 && !job.Ended {
		found = []process{{pid: job.Command, parent: root, hidden: true}}
	}
	relays := relaysOf(found)
	for _, p := range found {
		tree = append(tree, herd.Process{
			PID: p.pid, Parent: p.parent, Session: sessionOf(p.pid), Start: p.start,
			Hidden: p.hidden, Barred: probe(p.pid) == syscall.EPERM, Relays: slices.Contains(relays, p.pid),
		})
	}
	findWatchers(root, tree)
	if !complete || kernel.CheckTree() != nil {
		tree = append(tree, herd.Process{PID: unknownChild, Barred: true})
	}
	return tree
}

func processFor(p herd.Process) process { return process{pid: p.PID, parent: p.Parent, start: p.Start} }

func stateOf(p herd.Process) herd.State {
	stat, err := procfs.Read(p.PID)
	pidReused := err == nil && p.Start != 0 && p.Start != stat.Start
	switch {
	case err != nil && !hasEnded(p.PID):
		return herd.Running
	case err != nil || stat.Ended() || pidReused:
		return herd.Gone
	case stat.State == 'T': // a signal stops all threads
		return herd.Stopped
	case stat.State == 't' && stat.Threads == 1:
		return herd.Traced
	}
	threads, err := procfs.Of(p.PID).Threads()
	if err != nil {
		return herd.Running
	}
	for _, thread := range threads {
		stat, _ = thread.Stat()
		if stat.State != 't' && stat.State != 'T' && stat.State != 'Z' {
			return herd.Running
		}
	}
	return herd.Traced
}

// stopTime is how long awaitStop waits. A process needs a processor in order to stop.
const stopTime = 250 * time.Millisecond

// awaitStop waits until a process that was told to stop has done so. It does not wait for one that
// sleeps in the kernel: such a process stops before it executes its program again.
func awaitStop(p herd.Process) {
	for until := time.Now().Add(stopTime); time.Now().Before(until); time.Sleep(pendingPause) {
		stat, err := procfs.Read(p.PID)
		if err != nil || stat.State != 'R' {
			return
		}
	}
}
