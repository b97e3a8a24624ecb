package freezer

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"github.com/lockerd/lockerd/internal/host/procfs"
	"golang.org/x/sys/unix"
)

// pass looks at all processes except those that we have stopped, and returns those that must
// be stopped. complete is true if the pass cannot have missed any.
func (w *processHolding) pass() (fresh []*member, complete bool, err error) {
	before, err := lastPID()
	if err != nil {
		return nil, false, err
	}
	var table []tableEntry
	var failed error
	err = w.list(func(pids []int32) {
		pids = slices.DeleteFunc(pids, func(pid int32) bool { return w.alive[pid] != nil })
		part := make([]tableEntry, len(pids))
		skip := make([]bool, len(pids))
		failed = cmp.Or(failed, tryInParallel(len(pids), func(i int) (err error) {
			part[i], skip[i], err = w.readProcess(pids[i])
			return err
		}))
		for i := range part {
			if !skip[i] {
				table = append(table, part[i])
			}
		}
	})
	if err = errors.Join(err, failed); err != nil {
		if errors.Is(err, unix.EMFILE) {
			err = fmt.Errorf("there are too many processes: the guard needs two open files for each of them, and has reached its limit (RLIMIT_NOFILE): %w", unix.EMFILE)
		}
		for i := range table {
			table[i].fds.close()
		}
		return nil, false, fmt.Errorf("read the process table: %w", err)
	}
	after, err := lastPID()
	if err != nil {
		return nil, false, err
	}
	// The pass skips the pids of members. Suppose that a member was killed, and a new process
	// has reused its pid. Then the pass has skipped the new process too, and is incomplete.
	dead, wrapped := w.dropKilled(), w.keepsOrphans() && after < before
	fresh, complete, err = w.selectNew(table)
	switch {
	case dead > 0:
		w.whyIncomplete = fmt.Sprintf("%s had ended after SIGSTOP", plural(dead, "process", "processes"))
	case wrapped:
		w.whyIncomplete = "the pids started again from the lowest one"
	}
	return fresh, complete && dead == 0 && !wrapped, err
}

// selectNew returns the processes of a table that have to be stopped.
func (w *processHolding) selectNew(table []tableEntry) (fresh []*member, complete bool, err error) {
	complete = true
	parents := make(map[int32]int32, len(w.alive))
	for pid, m := range w.alive {
		parents[pid] = m.parent
	}
	zombies := map[int32]uint64{}
	w.traced, w.stoppedByOthers, w.partlyStopped = nil, nil, nil
	markIncomplete := func(pid int32, what string) { // the pass may have missed children of this process
		complete, w.whyIncomplete = false, fmt.Sprintf("process %d %s", pid, what)
	}
	marks := w.markTarget(table, parents)
	for i := range table {
		p := &table[i]
		switch {
		case p.gone:
			if w.keepsOrphans() {
				markIncomplete(p.PID, "ended")
			}
			continue
		case !marks[i] || w.excludes(&p.Stat):
			p.fds.close()
			continue
		case p.Ended():
			if zombies[p.PID] = p.Start; w.zombies[p.PID] != p.Start && w.keepsOrphans() {
				markIncomplete(p.PID, "had ended")
			}
			p.fds.close()
			continue
		case p.State == 'T' || p.State == 't':
			w.noteStoppedByOthers(&p.Stat)
			p.fds.close()
			continue
		}
		if p.fds == unpinned {
			fds, now, err := pin(p.PID)
			if err != nil && !procfs.Gone(err) {
				return fresh, false, fmt.Errorf("open process %d: %w", p.PID, err)
			}
			if err != nil || now.Start != p.Start {
				fds.close()
				markIncomplete(p.PID, "ended before it could be opened")
				continue
			}
			p.fds = fds
		}
		fresh = append(fresh, &member{fds: p.fds, pid: p.PID, parent: p.Parent, start: p.Start})
	}
	w.zombies = zombies
	return fresh, complete, nil
}

// noteStoppedByOthers records a process that another program has stopped. It does not become a member,
// because the thaw must not continue it.
func (w *processHolding) noteStoppedByOthers(s *procfs.Stat) {
	if s.State == 't' {
		w.traced = append(w.traced, s.PID)
	}
	w.stoppedByOthers = append(w.stoppedByOthers, *s)
	if all, _ := allHalted(s); !all {
		w.partlyStopped = append(w.partlyStopped, *s)
	}
}

// dropKilled finds the members that have been killed, removes them from the map alive, and
// returns their number.
func (w *processHolding) dropKilled() (dead int) {
	polls := make([]unix.PollFd, 0, len(w.alive))
	members := make([]*member, 0, len(w.alive))
	for _, m := range w.alive {
		polls = append(polls, unix.PollFd{Fd: int32(m.fds.pidfd), Events: unix.POLLIN})
		members = append(members, m)
	}
	for {
		_, err := unix.Poll(polls, 0)
		if err != unix.EINTR {
			break
		}
	}
	for i, m := range members {
		if polls[i].Revents != 0 {
			delete(w.alive, m.pid)
			dead++
		}
	}
	return dead
}
