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
func (s *settings) standAside(waited time.Duration, signals <-chan os.Signal) (code int, err error) {
	b, o := s.batch, &s.locker
	b.aside = min(max(2*b.aside, firstAside), lastAside)
	switch {
	case b.terminated.Load():
		return 0, signalled(syscall.SIGTERM)
	case o.Try || o.WaitLimit > 0 && o.WaitLimit <= waited+b.aside:
		return exitTempFail, nil
	case o.WaitLimit > 0:
		o.WaitLimit -= waited + b.aside
	}
	o.Newest, o.Replace = false, false // the host that continues the job must keep the lock
	s.notice("leaving the lock %s to other hosts for %v", s.shownNames(), b.aside)
	select {
	case <-time.After(b.aside):
		return 0, nil
	case sig := <-signals:
		return 0, signalled(sig.(syscall.Signal))
	}
}
