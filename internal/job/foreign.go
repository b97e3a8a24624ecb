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
}

// AllEnded returns a channel that is closed when the command and everything that it has started
// have ended.
func (f *Foreign) AllEnded() <-chan struct{} {
	return closedAfter(func() { f.awaitEnd(func(process) bool { return true }) })
}

// WorkEnded returns a channel that is closed when the command has ended, and so has the work that it has left
// behind, however it has ended: see Options.WaitSession.
func (f *Foreign) WorkEnded() <-chan struct{} {
	return closedAfter(func() {
		<-f.Ended()
		pause := time.Millisecond
		for work := f.findWork(); len(work) > 0; work = f.findWork() {
			// The kernel does not report a call of setsid(2). This look is much cheaper than a search.
			for slices.ContainsFunc(work, f.isUnchanged) {
				time.Sleep(pause)
				pause = min(pause+pause/2, lastWorkLook)
			}
		}
	})
}

// lastWorkLook is the longest time between two looks of WorkEnded.
const lastWorkLook = 250 * time.Millisecond

// A worker is a process with the reason why it counts as work.
type worker struct {
	pid  int
	role workRole
}

type workRole int

const (
	noWork workRole = iota
	inSession
	innerShepherd
)

// findWork leaves out a shepherd while its lockersh lives, because that may be a daemon.
func (f *Foreign) findWork() (work []worker) {
	found := f.descendants.find()
	for _, p := range found {
		role := f.roleOf(p.pid)
		if role == inSession || role == innerShepherd && !slices.ContainsFunc(found, p.isChildOf) {
			work = append(work, worker{p.pid, role})
		}
	}
	return work
}

// isUnchanged compares the role too: a search can meet a new shepherd before it has its name.
func (f *Foreign) isUnchanged(w worker) bool { return f.roleOf(w.pid) == w.role }

func (f *Foreign) roleOf(pid int) workRole {
	switch {
	case hasEnded(pid):
		return noWork
	case isShepherd(pid):
		return innerShepherd
	case sessionOf(pid) == f.session:
		return inSession
	}
	return noWork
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

// End ends the command and all processes that it has started. It sends s, and then SIGKILL when
// grace has passed. If grace is 0, it sends SIGKILL at once. It gives up after killPatience, and
// returns the number of processes that still exist. On Linux, sudo first gets a signal that it passes on.
func (f *Foreign) End(s syscall.Signal, grace time.Duration) int {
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
