package job

import (
	"slices"
	"syscall"
	"time"
)

// Foreign is a command that is not our child, with all processes that it has started.
type Foreign struct {
	descendants descendantFinder
	session     int
	work        foreignWork
}

// AllEnded returns a channel that is closed when the command and everything that it has started
// have ended.
func (f *Foreign) AllEnded() <-chan struct{} {
	return closedAfter(func() { f.awaitEnd(func(process) bool { return true }) })
}

// closedAfter returns a channel that is closed when f has returned.
func closedAfter(f func()) <-chan struct{} {
	done := make(chan struct{})
	go func() {
		defer close(done)
		f()
	}()
	return done
}

// awaitEnd waits until the descendants have ended. It ignores a process p if counts(p) is false.
func (f *Foreign) awaitEnd(counts func(process) bool) {
	for {
		found := slices.DeleteFunc(f.descendants.find(), func(p process) bool { return !counts(p) })
		if len(found) == 0 {
			return
		}
		for _, p := range found {
			p.await()
		}
	}
}

// Signal sends a signal to the command and all processes that it has started, and returns
// their number.
func (f *Foreign) Signal(s syscall.Signal) int { return f.descendants.signal(s) }

// End ends the command and all processes that it has started, apart from those that keep no lock after its
// end: see [Foreign.WorkEnded]. It sends s, and then SIGKILL when grace has passed.
// If grace is 0, it sends SIGKILL at once. It gives up after killPatience, and
// returns the number of processes that still exist. On Linux, sudo first gets a signal that it passes on.
func (f *Foreign) End(s syscall.Signal, grace time.Duration) int {
	f.spareFreed()
	forRelay := askFirst(s)
	if grace > 0 {
		f.descendants.signalApart(s, forRelay)
		f.descendants.signal(syscall.SIGCONT) // a stopped process does not act on a signal before it is continued
		for until := time.Now().Add(grace); time.Now().Before(until); time.Sleep(killInterval) {
			found := f.descendants.find()
			if len(found) == 0 {
				return 0
			}
		}
	}
	left := 0
	for until := time.Now().Add(killPatience); time.Now().Before(until); time.Sleep(killInterval) {
		left = f.descendants.signalApart(syscall.SIGKILL, forRelay)
		if left == 0 {
			break
		}
	}
	return left
}
