package freezer

import (
	"context"
	"time"

	"github.com/lockerd/lockerd/internal/host/procfs"
)

// The pause between two checks grows from firstPause to longestPause.
const firstPause, longestPause = 50 * time.Microsecond, 2 * time.Millisecond

// awaitStopped waits until the members, the processes that got SIGSTOP, have stopped. It reports those
// that do not stop in time as unstoppable, which is an error unless the order is partial.
func (w *processHolding) awaitStopped(ctx context.Context, members []*member) error {
	waiting := members
	for pause := firstPause; ; pause = min(2*pause, longestPause) {
		if !sampleStopped(waiting) && time.Since(waiting[0].signalled) < w.order.patience() {
			// Some still run. Checking all members now would take the processor time that they
			// need to stop.
			if ctx.Err() != nil {
				return context.Cause(ctx)
			}
			time.Sleep(pause)
			continue
		}
		states := make([]procfs.Stat, len(waiting))
		inParallel(len(waiting), func(i int) {
			m := waiting[i]
			if !m.halted && m.stuck == "" {
				m.halted, states[i] = m.hasStopped()
			}
		})
		var left []*member
		for i, m := range waiting {
			switch {
			case m.halted || m.stuck != "":
			case w.giveUp(m, &states[i]):
				if err := w.reportUnstoppable(&states[i], m.pid, m.stuck); err != nil {
					return err
				}
			default:
				left = append(left, m)
			}
		}
		if waiting = left; len(waiting) == 0 {
			return nil
		}
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		time.Sleep(pause)
	}
}

// sampleStopped checks a sample of 16 members, and reports whether all of these have stopped. If
// there are fewer than parallelFrom members, it returns true without a check: the caller can
// cheaply check them all.
func sampleStopped(waiting []*member) bool {
	if len(waiting) < parallelFrom {
		return true
	}
	const few = 16
	for i := range few {
		if m := waiting[i*(len(waiting)-1)/(few-1)]; !m.halted && m.stuck == "" {
			if stopped, _ := m.hasStopped(); !stopped {
				return false
			}
		}
	}
	return true
}

// hasStopped reports whether a process that was signalled has stopped or ended.
func (m *member) hasStopped() (stopped bool, s procfs.Stat) {
	s, err := procfs.ReadFrom(m.fds.stat)
	if err != nil || s.Ended() {
		return true, s
	}
	stopped, s.State = allHalted(&s)
	return stopped, s
}

// giveUp reports whether to stop waiting for a member because it is unstoppable. If so, it puts
// the reason into m.stuck. A member in a frozen cgroup counts as stopped instead: giveUp sets m.halted.
func (w *processHolding) giveUp(m *member, s *procfs.Stat) bool {
	waited := time.Since(m.signalled)
	switch {
	case waited > w.order.patience() && s.State == 'D':
		m.stuck = "is in uninterruptible sleep"
	case waited > w.order.patience() && s.State != 'R' && inFrozenCgroup(m.pid):
		m.halted = true // once the cgroup thaws, the pending SIGSTOP stops the process at once
		return false
	case waited > w.order.patience() && time.Now().After(w.until):
		m.stuck = "does not stop"
	}
	return m.stuck != ""
}

// runningAgain returns the members that had stopped and now run again. This happens if a
// process that is not stopped yet sends them SIGCONT. Members in a ptrace stop are added to w.traced.
func (w *processHolding) runningAgain() (running []*member) {
	members := make([]*member, 0, len(w.alive))
	for _, m := range w.alive {
		if m.stuck == "" {
			members = append(members, m)
		}
	}
	states := make([]procfs.Stat, len(members))
	stopped := make([]bool, len(members))
	inParallel(len(members), func(i int) { stopped[i], states[i] = members[i].hasStopped() })
	for i, m := range members {
		switch {
		case !stopped[i] && (states[i].State == 'R' || !inFrozenCgroup(m.pid)):
			running = append(running, m)
		case states[i].State == 't':
			w.traced = append(w.traced, m.pid)
		}
	}
	return running
}
