package job

import (
	"slices"
	"syscall"
	"time"
)

// pauseInterval is how often a paused herd looks for a new deadline, and for new processes.
const pauseInterval = 100 * time.Millisecond

func (h *herd) watch(d *deadline) { h.deadline, h.alarm = d, d.watch() }

// review brings the herd in line with its deadline, and with the pauses of outer jobs.
func (h *herd) review() {
	late := h.alarm != nil && h.deadline.passed()
	h.again = nil
	switch {
	case h.over():
	case late && (!h.Pause || h.Lost):
		h.expire()
	case late || h.outerPauses > 0:
		if h.pauser == nil {
			h.pauser = newPauser()
		}
		if pid := h.pauser.pause(h.members); pid != 0 {
			h.Refuses = process{pid: pid}.String()
			h.expire()
			return
		}
		h.Paused, h.again = late, time.After(pauseInterval)
	case h.pauser != nil && !h.Lost:
		if h.Paused = false; h.pauser.resume() {
			h.pauser = nil
		} else {
			h.again = time.After(pauseInterval)
		}
	}
}

// expire kills the job without a grace.
func (h *herd) expire() {
	h.Lost, h.Expired, h.Daemons = true, true, nil
	h.end(syscall.SIGKILL, 0)
}

// outerPause is what the herd of an outer job tells the herd of an inner one.
type outerPause struct {
	begun  chan struct{} // not nil at the beginning of a pause; to be closed when the job is paused
	killed bool          // at the end: the outer herd has died, so its paused processes must die too
}

func (h *herd) followOuter(p outerPause) {
	if p.begun != nil {
		h.outerPauses++
		defer close(p.begun)
	} else {
		h.outerPauses--
	}
	if p.killed {
		h.obey(order{Lose: true})
	}
	h.review()
}

// Pinned reports whether the job has a process that can be neither paused nor killed, such as one of
// root below sudo. Such a process runs on after the deadline. Any goroutine may call Pinned.
func (j *Job) Pinned() bool { return slices.ContainsFunc(j.members(), process.isBeyondReach) }

func (p process) isBeyondReach() bool { return syscall.Kill(p.pid, 0) == syscall.EPERM }
