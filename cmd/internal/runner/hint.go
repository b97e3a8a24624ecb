package runner

import (
	"syscall"
	"time"

	"github.com/lockerd/lockerd/internal/job"
)

// hint is a SIGHUP or SIGQUIT that the command has got. These end some programs, while others only open
// their logs again or print their threads. So such a signal cuts the command short only if it ends soon.
//
// Soon means within --checkpoint-wait, and before two more checkpoints have succeeded. A job that exits later has ended
// by itself.
type hint struct {
	signal syscall.Signal // 0 if there was none
	at     time.Time
	saves  int // the good checkpoints since then
}

// counts reports whether an exit of the command may still be its answer to the signal. The command has
// survived the signal after the time wait, or when the checkpoints from before it have been replaced.
func (h hint) counts(wait time.Duration) bool {
	return h.signal != 0 && time.Since(h.at) < wait && h.saves < keptContexts
}

// noteSignal records what a signal for the command says about the command's end.
func (r *runner) noteSignal(s syscall.Signal) {
	switch {
	case s == syscall.SIGHUP, s == syscall.SIGQUIT:
		r.hint = hint{signal: s, at: time.Now()}
	case job.Cancels(s):
		r.toldToEnd = true
	}
}
