package executor

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/freezer/checkpoint"
	"github.com/lockerd/lockerd/internal/host/pidfd"
	"github.com/lockerd/lockerd/internal/host/procfs"
)

// stopTimeout is how long killJob waits for a job's processes to stop. After that, it kills the
// processes that it has found.
const stopTimeout = time.Second

// maxTree is the largest number of processes of a job that we look at.
const maxTree = 1 << 16

// victims are processes that are to be killed.
type victims struct {
	found []victim
	known map[int]bool
}

type victim struct {
	pid   int
	fd    *pidfd.Handle
	start uint64
}

// killJob kills the processes of a manifest, and all processes that they have started since. It
// waits for their end. It skips pids that have been reused.
func killJob(ctx context.Context, m *checkpoint.Manifest) error {
	v := victims{known: make(map[int]bool)}
	defer v.close()
	for _, p := range m.Processes {
		if p.Ended {
			continue
		}
		if err := v.stop(p.PID, func() bool { start, err := startOf(p.PID); return err == nil && start == p.Start }); err != nil {
			return err
		}
	}
	// Stop all descendants first, so that none of them starts a new process.
	for until := time.Now().Add(stopTimeout); time.Now().Before(until) && ctx.Err() == nil; time.Sleep(time.Millisecond) {
		more, err := v.stopBelow()
		if err != nil {
			return err
		}
		if !more && v.allStopped() {
			break
		}
	}
	return v.kill(ctx)
}

// add adds a process to v if isMeant confirms that pid still belongs to the process to be killed.
// It opens the pidfd before it calls isMeant. In the opposite order, the pid could be reused
// between the two steps.
func (v *victims) add(pid int, isMeant func() bool) (added bool, err error) {
	fd := pidfd.Open(pid)
	start, err := startOf(pid)
	if err != nil && !fd.Ended() {
		fd.Close()
		return false, fmt.Errorf("identify process %d: %w", pid, err)
	}
	if fd == nil || err != nil || !isMeant() {
		fd.Close()
		return false, nil
	}
	v.found, v.known[pid] = append(v.found, victim{pid, fd, start}), true
	return true, nil
}

// stop adds a process, and stops it.
func (v *victims) stop(pid int, isMeant func() bool) error {
	added, err := v.add(pid, isMeant)
	if err != nil || !added {
		return err
	}
	err = v.found[len(v.found)-1].fd.Signal(syscall.SIGSTOP)
	if err != nil && !errors.Is(err, syscall.ESRCH) {
		return fmt.Errorf("stop process %d: %w", pid, err)
	}
	return nil
}

// leftInSession returns the next batch of processes to kill after a failed restart. The candidates
// are the processes in the session and their descendants. While any process of the job (m) lives,
// the batch has only the job's processes. After that it has the rest, such as CRIU. The job must die
// first: it is stopped, and would start to run when CRIU ends.
func leftInSession(session int, m *checkpoint.Manifest) (pids []int, err error) {
	all, err := procfs.PIDs()
	if err != nil {
		return nil, err
	}
	var others []int
	for _, pid := range all {
		if !lives(pid) || !inSession(pid, session) {
			continue
		}
		if slices.ContainsFunc(m.Processes, func(p checkpoint.Process) bool { return p.PID == pid }) {
			pids = append(pids, pid)
		} else {
			others = append(others, pid)
		}
	}
	if len(pids) == 0 {
		pids = others
	}
	return pids, nil
}

// killInSession kills those of the processes that still belong to the session, and waits for
// their end.
func killInSession(ctx context.Context, session int, pids []int) error {
	v := victims{known: make(map[int]bool)}
	defer v.close()
	for _, pid := range pids {
		if _, err := v.add(pid, func() bool { return inSession(pid, session) }); err != nil {
			return err
		}
	}
	return v.kill(ctx)
}

// stopBelow stops all children of the processes found so far, and reports whether there were
// new ones.
func (v *victims) stopBelow() (more bool, err error) {
	n := len(v.found)
	for i := 0; i < len(v.found) && len(v.found) < maxTree; i++ {
		p := v.found[i]
		below := procfs.Of(p.pid).Children()
		if start, err := startOf(p.pid); err != nil || start != p.start {
			continue // it has ended
		}
		for _, pid := range below {
			if v.known[pid] {
				continue
			}
			if err := v.stop(pid, func() bool { parent, err := parentOf(pid); return err == nil && parent == p.pid }); err != nil {
				return false, err
			}
		}
	}
	return len(v.found) > n, nil
}

// allStopped reports whether all processes are stopped or have ended.
func (v *victims) allStopped() bool {
	for _, p := range v.found {
		// stateOf reads only the first thread. If that thread has ended before the others (state Z),
		// their state is unknown, and the process counts as stopped.
		if state := stateOf(p.pid); lives(p.pid) && state != 'T' && state != 't' && state != 'Z' {
			return false
		}
	}
	return true
}

func (v *victims) kill(ctx context.Context) error {
	for _, p := range v.found {
		err := p.fd.Signal(syscall.SIGKILL)
		if err != nil && !errors.Is(err, syscall.ESRCH) {
			return fmt.Errorf("kill process %d: %w", p.pid, err)
		}
	}
	for _, p := range v.found {
		for !p.fd.Ended() {
			if ctx.Err() != nil {
				return fmt.Errorf("process %d was killed, but has not ended yet: %w", p.pid, context.Cause(ctx))
			}
			time.Sleep(time.Millisecond)
		}
	}
	return nil
}

func (v *victims) close() {
	for _, p := range v.found {
		p.fd.Close()
	}
}
