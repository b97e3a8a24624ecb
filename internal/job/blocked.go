package job

import (
	"os"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/internal/holding/jobtree"
	"github.com/lockerd/lockerd/internal/host/outsiders"
	"github.com/lockerd/lockerd/internal/host/procfs"
)

// A process holds two locks of the kernel during execve(2), and keeps them while a file server hangs.
// ptrace(2) waits for the first, and a read of /proc/PID/stat for the second (fs/exec.c). The job tree needs
// both calls, so one such process can block it. This file ends and pauses a job without them.

// blockedTime is how long one call may take before it counts as blocked. It is longer than stopTime.
const blockedTime = 500 * time.Millisecond

// A descendant is a process that is known without its stat file.
type descendant struct{ pid, parent int }

// listBlindly lists the job below the subreaper root, parents first. It leaves the freed processes out.
func listBlindly(root int, freed jobtree.Freed) (all []descendant) {
	if procfs.Check() != nil { // the pids in /proc would mean other processes
		return nil
	}
	outside := make(map[int]bool)
	for pid, parent := range procfs.Below(root) {
		besideJob := parent == root && (outsiders.Has(pid) || procfs.Of(pid).Name() == procfs.DecoyName)
		// A look at a descriptor may wait for execve(2), but the name does not. So a server of another name is missed here.
		isServer := procfs.Of(pid).Name() == "lockerd" && outsiders.IsServer(pid)
		isFreed := len(freed) > 0 && freed.Has(pid, sessionOf(pid))
		outside[pid] = outside[parent] || besideJob || isServer || isFreed
		if !outside[pid] {
			all = append(all, descendant{pid, parent})
		}
	}
	return all
}

// killBlindly stops all processes first, so that no parent sees its child die, and takes its next step.
// It only asks sudo to stop: see jobtree.Process.Relays.
func killBlindly(root int, freed jobtree.Freed) {
	all := listBlindly(root, freed)
	relays := relaysAmong(all)
	for _, p := range all {
		p.signal(syscall.SIGSTOP)
	}
	for _, p := range slices.Backward(all) {
		if slices.Contains(relays, p.pid) {
			p.signal(syscall.SIGTERM)
			p.signal(syscall.SIGCONT)
		} else {
			p.signal(syscall.SIGKILL)
		}
	}
}

// A backstop keeps the job's deadline while the job tree is blocked. The methods accept a nil backstop.
type backstop struct {
	deadline *deadline
	pauses   bool // otherwise the job is killed at its deadline
	freed    func() jobtree.Freed

	mu      sync.Mutex
	timer   *time.Timer // nil while the job tree is idle
	stopped map[int]bool
}

// expect says that the job tree begins a call.
func (b *backstop) expect() {
	if b == nil {
		return
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.timer == nil {
		b.timer = time.AfterFunc(blockedTime, b.act)
	}
	b.timer.Reset(blockedTime)
}

// rest says that the job tree is idle. It reports whether processes wait for resume.
func (b *backstop) rest() (hasStopped bool) {
	if b == nil {
		return false
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.timer != nil {
		b.timer.Stop()
		b.timer = nil
	}
	return len(b.stopped) > 0
}

func (b *backstop) act() {
	b.mu.Lock()
	defer b.mu.Unlock()
	switch {
	case b.timer == nil:
		return
	case !b.deadline.passed() || b.deadline.pinned(): // the lock cannot move
		b.resumeLocked()
	case b.pauses:
		b.stopAll()
	default:
		killBlindly(os.Getpid(), b.freed())
	}
	b.timer.Reset(jobtree.CheckInterval)
}

func (b *backstop) stopAll() {
	for _, p := range listBlindly(os.Getpid(), b.freed()) {
		state, _ := procfs.Of(p.pid).Status("State")
		if state == "" || state[0] != 'T' && state[0] != 't' {
			b.stopped[p.pid] = true
			p.signal(syscall.SIGSTOP)
		}
	}
}

// resume continues the processes that the backstop has stopped.
func (b *backstop) resume() {
	if b == nil {
		return
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.resumeLocked()
}

// Children go first, so that no parent sees a stopped child.
func (b *backstop) resumeLocked() {
	if len(b.stopped) == 0 {
		return
	}
	for _, p := range slices.Backward(listBlindly(os.Getpid(), nil)) {
		if b.stopped[p.pid] {
			p.signal(syscall.SIGCONT)
		}
	}
	clear(b.stopped)
}

// coverLoss kills a job that has lost its lock, if the shepherd has not done so in its time.
func (s *supervisor) coverLoss() {
	if s.shepherded {
		killBlindly(s.pid, s.jobTree.Freed)
		s.after(blockedTime, s.coverLoss)
	}
}

// coverStart kills a command that hangs in its own execve(2), if the job is cancelled, lost or late. The
// shepherd can do nothing during that call. The result ends the cover, and returns the cause of a kill.
func (j *Job) coverStart() (end func() error) {
	started, cause := make(chan struct{}), make(chan error, 1)
	timer := time.AfterFunc(blockedTime, func() { cause <- j.watchStart(started) })
	return func() error {
		close(started)
		unused := timer.Stop()
		if unused {
			return nil
		}
		return <-cause
	}
}

func (j *Job) watchStart(started <-chan struct{}) (cause error) {
	for cause == nil {
		select {
		case <-started:
			return nil
		case <-time.After(jobtree.CheckInterval):
		}
		all := listBlindly(j.pid, nil)
		if len(all) != 1 || !slices.Equal(procfs.Of(all[0].pid).Args(), procfs.Of(j.pid).Args()) {
			continue // the shepherd is only slow: it has not forked yet, or the command runs
		}
		select {
		case sig := <-j.opts.Signals:
			cause = startSignal(sig.(syscall.Signal))
		case <-j.lost:
			cause = ErrExpired
		default:
			if j.deadline.passed() {
				cause = ErrExpired
			}
		}
	}
	killBlindly(j.pid, nil)
	return cause
}
