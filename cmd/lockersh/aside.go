package main

import (
	"os"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/internal/batch"
)

// The pause before lockersh asks again for a job that it could not restore. It doubles each time.
const (
	firstAside = 2 * time.Second
	lastAside  = time.Minute
)

// mustWait reports whether the runner has ended with this status because it cannot restore the job now. A job
// of root can have that status too, so the report decides. An older runner sends no facts.
func (a *attempt) mustWait(status int) bool {
	notHere := a.batch.restores() && status == batch.ExitNotHere
	return notHere && (a.reports.latest().NoRun || os.Geteuid() != 0)
}

// standAside pauses after mustWait, so that another host gets the lock. waited is how long the last
// request took. If lockersh should not ask again, code or err says how it ends.
func (s *runState) standAside(waited time.Duration, signals <-chan os.Signal) (code int, err error) {
	b := s.batch
	b.aside = min(max(2*b.aside, firstAside), lastAside)
	if b.terminated.Load() {
		return 0, signalled(syscall.SIGTERM)
	}
	if !s.mayAskAgain(waited + b.aside) {
		return exitTempFail, nil
	}
	s.notice("leaving the lock %s to other hosts for %v", s.shownNames(), b.aside)
	return 0, sleep(b.aside, signals)
}

// mayAskAgain reports whether the options allow another request, when the time spent has passed since the
// previous one began. If so, it sets the terms of that request.
func (s *runState) mayAskAgain(spent time.Duration) bool {
	o := &s.locker
	switch {
	case o.Try || o.WaitLimit > 0 && o.WaitLimit <= spent:
		return false
	case o.WaitLimit > 0:
		o.WaitLimit -= spent
	}
	o.Newest, o.Replace = false, false // the job that gets the lock meanwhile must keep it
	return true
}

// sleep returns an error if a signal ends the sleep.
func sleep(d time.Duration, signals <-chan os.Signal) error {
	select {
	case <-time.After(d):
		return nil
	case sig := <-signals:
		return signalled(sig.(syscall.Signal))
	}
}
