package main

import (
	"cmp"
	"errors"
	"io/fs"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/host/pidfd"
	"github.com/lockerd/lockerd/internal/host/procfs"
)

// This file keeps the deadline without the engine. It uses signals, because the cgroup's freezer belongs to the
// engine: a late unpause would undo our freeze, and our thaw would undo a pause of the job.
//
// The container's processes get these signals:
//
//   - STOP, if the engine has not confirmed the pause 0.15 s after the deadline.
//   - CONT, if the deadline moves on.
//   - KILL, if the deadline of a lease passes, or if the job must end while it is past its deadline or stopped in this
//     way.
//   - STOP in place of that KILL, if the container has a restart policy. The engine would restart a container after any
//     kill but its own, beside the next job. So the container stays stopped until the engine kills it.
//
// The relay sends them as follows:
//
//   - The container's processes are those in its cgroup, or below it. The relay knows that cgroup by the container's id
//     in its name, so it needs no answer from the engine. It checks each process after it has opened a pidfd.
//   - The relay repeats STOP every 0.05 s, and at once if it has found a new process. The stop is confirmed when two
//     sweeps in a row find the same processes, with all their threads stopped. From then on, it looks once a second.
//   - The relay notes the stop in its file before the first signal, so its replacement can continue or kill the
//     processes.
//   - CONT also continues a process that the container itself had stopped.

// keepDeadline signals the processes of the job's containers, until the relay exits. Unlike tend, it never waits
// for the engine. One goroutine serves all containers, because each sweep reads all of /proc.
func (r *relay) keepDeadline() {
	if procfs.Check() != nil { // the pids in /proc would mean other processes
		return
	}
	r.mu.Lock()
	for {
		changed := r.changed // an order may arrive during the sweep
		interval := r.enforce()
		r.sleep(changed, interval)
	}
}

// enforce sends the signals that are due, and returns the time until its next call.
func (r *relay) enforce() time.Duration {
	m := r.moment()
	due, targets := map[string]syscall.Signal{}, []*work(nil)
	for _, w := range r.work {
		sig := w.bypass(w.standing(r.Until), m)
		if sig != 0 {
			r.prepareSignal(w, sig, m)
			due[w.Container], targets = sig, append(targets, w)
		}
	}
	switch {
	case len(targets) == 0 && m.late:
		return hurriedInterval
	case len(targets) == 0 && r.Until == 0:
		return lastTry
	case len(targets) == 0:
		return min(lookInterval, r.Until-m.now) // a timer stands still while the host is suspended
	}

	r.mu.Unlock()
	catches, err := sweep(due)
	r.mu.Lock()

	interval, hurried := lookInterval, max(hurriedInterval, locker.Clock()-m.now) // a long sweep must not take a whole processor
	for _, w := range targets {
		c := catches[w.Container]
		hasNewProcess := !slices.Equal(c.pids, w.caught.pids) // it may have forked before its signal
		w.caught, w.halted = c, c.confirms(w.caught)
		unconfirmed := len(c.pids) > 0 && !w.halted && !w.standing(r.Until).still
		switch {
		case hasNewProcess:
			interval = 0
		case unconfirmed:
			interval = min(interval, hurried)
		}
		if due[w.Container] == syscall.SIGCONT && err == nil {
			w.Halted, w.caught = false, catch{}
			_ = r.saveWork(w) // a new relay would only repeat the signal
		}
	}
	return interval
}

func (w *work) standing(deadline time.Duration) standing {
	// The job may have undone an earlier pause since the last look.
	return standing{exec: isExec(w.Path), policy: w.Policy, still: w.still && w.lookedAt >= deadline}
}

// prepareSignal records a signal before it is sent, so that a new relay can undo or complete its effect.
func (r *relay) prepareSignal(w *work, sig syscall.Signal, m moment) {
	if sig == syscall.SIGCONT {
		w.halted = false
		return
	}
	before := w.course
	w.Halted = true
	if w.doomed(m) {
		w.KillAt = cmp.Or(w.KillAt, m.now)
	}
	if w.course != before {
		_ = r.saveWork(w) // the deadline counts anyway
		w.nudge()
	}
}

// sweep sends each container's signal to all its processes. due and the result are by the container's id.
// After an error, processes may have been left out.
func sweep(due map[string]syscall.Signal) (map[string]catch, error) {
	members, err := findMembers(due)
	catches, refused := map[string]catch{}, map[string]bool{}
	for id, pids := range members {
		// A parent mostly has the lower pid. If it stops first and continues last, it sees no stopped child.
		if due[id] == syscall.SIGCONT {
			slices.Reverse(pids)
		}
		var c catch
		for _, pid := range pids {
			failure := pidfd.Signal(pid, due[id], func() bool {
				ids, unread := containersOf(pid)
				err = cmp.Or(err, unread)
				return slices.Contains(ids, id)
			})
			if failure == nil {
				c.pids = append(c.pids, pid)
			} else if !procfs.Gone(failure) {
				refused[id] = true
			}
		}
		catches[id] = c
	}
	// All signals come first, because the read of a stat file may wait for an execve(2).
	sawAll := err == nil && !procfs.HidesOthers()
	for id, c := range catches {
		checkable := sawAll && !refused[id] && due[id] == syscall.SIGSTOP
		c.halted = checkable && !slices.ContainsFunc(c.pids, mayRun)
		catches[id] = c
	}
	return catches, err
}

// findMembers lists the processes of these containers, in ascending order. The descendants of a container's
// first process would not do: they lack the execs, and the orphans under --pid=host.
func findMembers(due map[string]syscall.Signal) (map[string][]int, error) {
	members := map[string][]int{}
	pids, err := procfs.PIDs()
	for _, pid := range pids {
		ids, unread := containersOf(pid)
		err = cmp.Or(err, unread)
		for _, id := range ids {
			if due[id] != 0 {
				members[id] = append(members[id], pid)
			}
		}
	}
	return members, err
}

// containersOf returns the ids of the containers that a process is in. A process that has ended, or that /proc
// hides from us, is in none.
func containersOf(pid int) ([]string, error) {
	cgroups, err := os.ReadFile(procfs.Of(pid).Path("cgroup"))
	if procfs.Gone(err) || errors.Is(err, fs.ErrPermission) {
		return nil, nil
	}
	return containersIn(string(cgroups)), err
}

// mayRun is false if all threads of a process have stopped or ended.
func mayRun(pid int) bool {
	threads, err := procfs.Of(pid).Threads()
	if err != nil {
		return !procfs.Gone(err)
	}
	return slices.ContainsFunc(threads, func(thread procfs.Dir) bool {
		stat, err := thread.Stat()
		if err != nil {
			return !procfs.Gone(err)
		}
		return !strings.ContainsRune("TtZXx", rune(stat.State))
	})
}
