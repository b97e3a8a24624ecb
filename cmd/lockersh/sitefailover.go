package main

import (
	"errors"
	"os"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/internal/job"
)

// shortestWait is what the request itself gets of --timeout, however long the question before it has taken.
const shortestWait = time.Second

// allowSiteFailover lets the job take the failover time of the servers, if its options allow that.
func (s *runState) allowSiteFailover() {
	if s.opt.SiteTerms == nil {
		return
	}
	err := job.Find(s.job.Argv)
	if err == nil { // a mistyped command fails at once, even without a server
		s.siteTerms = s.opt.SiteTerms
	}
}

// adoptSiteFailover asks for the servers' failover time, if the job may take it.
func (s *runState) adoptSiteFailover(signals <-chan os.Signal) error {
	terms := s.siteTerms
	if terms == nil {
		return nil
	}
	s.siteTerms = nil
	d, err := s.askSiteFailover(signals)
	if d > 0 {
		s.locker.Failover, s.locker.Lease, s.locker.Notice, s.job.Grace = d, terms.Lease, terms.Notice, terms.Grace
	}
	return err
}

// askSiteFailover is a part of the wait for the lock. So a signal ends it, and so does --timeout.
func (s *runState) askSiteFailover(signals <-chan os.Signal) (d time.Duration, err error) {
	limit, began := s.locker.WaitLimit, time.Now()
	if s.locker.Try {
		limit = 0
	}
	ctx, cancel := withWaitLimit(limit)
	defer cancel()
	answered := make(chan struct{})
	go func() {
		defer close(answered)
		d, err = s.locker.AskSiteFailover(ctx)
	}()
	select {
	case sig := <-signals:
		cancel()
		<-answered
		return 0, signalled(sig.(syscall.Signal))
	case <-answered:
	}
	if errors.Is(err, client.ErrTimeout) {
		return 0, unanswered(err)
	}
	if limit > 0 {
		s.locker.WaitLimit = max(limit-time.Since(began), min(limit, shortestWait))
	}
	return d, err
}
