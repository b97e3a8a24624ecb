package job

import (
	"syscall"
	"time"

	"github.com/lockerd/lockerd/internal/holding/jobtree"
)

// lockersh or the Go runtime uses CHLD, PIPE, PROF and URG, and Go programs cannot catch signal 34. So these signals
// are not forwarded.

// groupSignalTime bounds how long a sender needs to signal all processes of our group, even if it
// signals them one by one.
const groupSignalTime = 100 * time.Millisecond

// A signal to our process group may reach the [sentinel], an idle process in that group, before it
// reaches us. noticeTime bounds that delay.
const noticeTime = 20 * time.Millisecond

// timeout(1) signals its child, and then its group. If the first signal takes the processor from it,
// the second one comes some milliseconds later. So a signal that cancels the job is passed on only
// if the group has not got it within cancelSpread.
const cancelSpread = 50 * time.Millisecond

// passOn passes a signal on to the command, or, after its end, to the processes that it has left behind.
//
// One signal can reach us several times: directly, through the group, and through the shepherd. Many
// programs give up their clean shutdown at a second signal. So the copies that follow a signal to
// the group within groupSignalTime are dropped.
func (s *supervisor) passOn(sig syscall.Signal) {
	isCopy, spread := time.Since(s.groupSignals[sig]) < groupSignalTime, groupSpread
	if sig == s.opts.CancelSignal {
		s.tell(jobtree.Order{Cancel: sig})
	}
	if Cancels(sig) && !isCopy {
		s.tell(jobtree.Order{Cancel: sig})
		spread, s.lingering = cancelSpread, false
	}
	sentToGroup := s.sentinel.saw(sig, spread)
	switch {
	case sentToGroup:
		s.groupSignals[sig] = time.Now()
	case !isCopy:
		s.tell(jobtree.Order{Signal: sig})
		s.checkSentinelLater(groupSignalTime, lateSignal{signal: sig})
	}
}

// passOnHalt passes one of the signals in stops on to the command, if it was sent to us alone.
func (s *supervisor) passOnHalt(sig syscall.Signal) {
	if sig == syscall.SIGCONT && s.shepherded {
		_ = syscall.Kill(s.pid, sig) // a signal to the group does not reach the shepherd
	}
	switch {
	case sig == syscall.SIGCONT && s.stoppedToo:
		s.stoppedToo, s.resumed = false, time.Now()
	case sig == syscall.SIGTSTP && (s.stoppedToo || time.Since(s.resumed) < groupSignalTime):
		// Do not pass this SIGTSTP on. There are two ways to get here:
		//   - Usually, Ctrl-Z stopped the command, and we stopped ourselves before we had read our
		//     copy of the signal. Then fg continued both, and now we read that old copy. The
		//     command is running, so stopWith does nothing.
		//   - The user pressed Ctrl-Z again right after fg, which makes the kernel discard our
		//     pending SIGCONT (signal(7)). The command is stopped again, so stopWith stops us too.
		s.stopWith(s.jobTree.Command)
		return
	}
	sentToGroup := s.sentinel.saw(sig, groupSpread)
	if !sentToGroup && s.jobTree.Command != 0 {
		// Not through the shepherd: a SIGCONT could then arrive after we have stopped with the command.
		_ = syscall.Kill(s.jobTree.Command, sig)
		s.checkSentinelLater(groupSignalTime, lateSignal{signal: sig})
	}
}

// lateSignal is a signal that we passed on to the command, and that the sentinel may have
// received afterwards.
type lateSignal struct {
	signal syscall.Signal
	seen   bool // the sentinel already had the signal at the last check
}

func (s *supervisor) checkSentinelLater(d time.Duration, l lateSignal) {
	s.after(d, func() { s.checkSentinel(l) })
}

// checkSentinel runs a moment after we have passed on a signal that the sentinel had not received.
// If the sentinel has received the signal since, there are two possible causes:
//   - The same signal reached the sentinel late. The sentinel must forget it, or the next such signal
//     would count as sent to the group.
//   - A new signal was sent to the group, and we have not read our copy yet. The sentinel must keep
//     it, or passOn would send the command a duplicate.
//
// In the second case our copy arrives within noticeTime. So checkSentinel runs again after that time,
// and makes the sentinel forget the signal only if we have no unread signals then.
func (s *supervisor) checkSentinel(l lateSignal) {
	received := s.sentinel.unreported()
	switch {
	case !inMask(received, l.signal):
	case l.seen && len(s.signals)+len(s.halts) == 0:
		s.sentinel.forget(l.signal)
	default:
		s.checkSentinelLater(noticeTime, lateSignal{l.signal, true})
	}
}

// stopWith calls stopToo, and remembers a stop for passOnHalt.
func (s *supervisor) stopWith(pid int) {
	stopped := s.stopToo(pid)
	if stopped {
		s.stoppedToo = true
	}
}

func (s *supervisor) endSentinel() {
	s.sentinel.end()
	s.sentinel = nil
}

// dropSentinel forgets the sentinel if it is the child that has been reaped. Another process may get
// that pid, and must not be killed in place of the sentinel.
func (s *supervisor) dropSentinel(reaped int) {
	if s.sentinel != nil && s.sentinel.pid == reaped {
		s.sentinel.close()
		s.sentinel = nil
	}
}
