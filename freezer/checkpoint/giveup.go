package checkpoint

import (
	"os"
	"slices"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// A cancelled restart must not let the restored processes run. CRIU traces them, and they start to
// run as soon as CRIU exits. So they are killed first, and CRIU after them.

// temporaryPIDs returns the pids of the processes that live only while CRIU restores the job. CRIU
// starts one for each zombie (restore_one_zombie in its cr-restore.c), and one for each missing
// leader of a group or session (prepare_pstree_ids in pstree.c). A cancelled restart must kill them
// too, or they would wait for ever for the job to be restored.
func (m *Manifest) temporaryPIDs() (pids []int) {
	seen := map[int]bool{0: true} // 0 stands for a leader outside of the pid namespace
	for _, p := range m.Processes {
		seen[p.PID] = true
		if p.Ended {
			pids = append(pids, p.PID)
		}
	}
	for _, p := range m.Processes {
		for _, leader := range []int{p.Group, p.Session} {
			if !seen[leader] && !exists(leader) { // CRIU has not started yet, so an existing process is not its own
				pids = append(pids, leader)
			}
			seen[leader] = true
		}
	}
	return pids
}

// created returns the pids of all processes that CRIU may create for the job.
func (o *restoreOrder) created() []int { return slices.Concat(o.PIDs, o.Temporary) }

// giveUp kills the restored processes, CRIU's other descendants, and then CRIU. The other
// descendants include a child in which CRIU probes kernel features. That child would otherwise stay
// behind, stopped or asleep.
func (o *restoreOrder) giveUp(criu *os.Process) error {
	o.kill()
	if criu.Signal(syscall.SIGSTOP) == nil {
		o.killBelow(criu.Pid)
	}
	return criu.Kill()
}

// killBelow kills all descendants of CRIU. The caller must have sent SIGSTOP to CRIU.
func (o *restoreOrder) killBelow(criu int) {
	repeat(killTimeout, func(all table) (done bool) {
		for pid := range all {
			if pid != criu && all.descends(pid, criu) {
				_ = syscall.Kill(pid, syscall.SIGKILL)
			}
		}
		// Repeat until the table shows CRIU as stopped or ended. Until then, CRIU may start a child
		// that this table lacks.
		return all[criu].state == 'T' || !all[criu].lives()
	})
}

// abandon kills the processes that a run of CRIU has left, and reaps those that are our
// children: the job's eldest process, and orphans. If CRIU has failed, it has already killed
// the processes, but we still have to reap them.
func (o *restoreOrder) abandon() {
	o.kill()
	all, err := readTable()
	if err != nil {
		return
	}
	for _, pid := range o.created() {
		if all[pid].parent == os.Getpid() {
			_, _ = waitFor(pid)
		}
	}
}

// adoptOrphans makes this process a subreaper (PR_SET_CHILD_SUBREAPER of prctl(2), Linux 3.4):
// a descendant whose parent ends becomes our child. Calling stop restores the previous setting.
func adoptOrphans() (stop func()) {
	var was int32
	_ = unix.Prctl(unix.PR_GET_CHILD_SUBREAPER, uintptr(unsafe.Pointer(&was)), 0, 0, 0)
	_ = unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
	return func() { _ = unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, uintptr(was), 0, 0, 0) }
}

// kill kills the job's processes that descend from us, and repeats until none of them lives. It
// makes this process a subreaper, because killing a parent would otherwise move its children out of
// our tree. It does not undo that setting.
func (o *restoreOrder) kill() {
	adoptOrphans()
	repeat(killTimeout, func(all table) (done bool) {
		done = true
		for _, pid := range o.created() {
			if all[pid].lives() && pid != os.Getpid() && all.descends(pid, os.Getpid()) {
				done = false
				_ = syscall.Kill(pid, syscall.SIGKILL)
			}
		}
		return done
	})
}

// repeatInterval is the pause between two rounds of repeat.
const repeatInterval = time.Millisecond

// repeat calls round with a fresh process table, until round returns true, the timeout has passed,
// or the table cannot be read.
func repeat(timeout time.Duration, round func(table) (done bool)) {
	for until := time.Now().Add(timeout); time.Now().Before(until); time.Sleep(repeatInterval) {
		if all, err := readTable(); err != nil || round(all) {
			return
		}
	}
}
