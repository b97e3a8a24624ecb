package main

import (
	"errors"
	"fmt"
	"os"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/internal/clientconfig"
	"github.com/lockerd/lockerd/internal/sitefailover"
	"github.com/lockerd/lockerd/job"
)

// shortestWait is what the request itself gets of --timeout, however long the question before it has taken.
const shortestWait = time.Second

// siteTerms are the settings that depend on whether a job has a failover time, but not on its length.
type siteTerms struct{ lease, notice, grace time.Duration }

// allowSiteFailover lets the job take the failover time of the servers, unless the command line args or
// client.toml decide that. The time acts like a default at the top of client.toml.
func (s *settings) allowSiteFailover(args []string) {
	if s.local || s.locker.Failover > 0 {
		return
	}
	with, err := parseArgs(args, clientconfig.Default{Name: "failover", Value: "1h"})
	if err != nil || with.locker.Failover == 0 {
		return
	}
	err = job.Find(s.job.Argv)
	if err == nil { // a mistyped command fails at once, even without a server
		s.siteTerms = &siteTerms{with.locker.Lease, with.locker.Notice, with.job.Grace}
	}
}

// adoptSiteFailover asks for the servers' failover time, if the job may take it.
func (s *settings) adoptSiteFailover(signals <-chan os.Signal) error {
	terms := s.siteTerms
	if terms == nil {
		return nil
	}
	s.siteTerms = nil
	d, err := s.askSiteFailover(signals)
	if d > 0 {
		s.locker.Failover, s.locker.Lease, s.locker.Notice, s.job.Grace = d, terms.lease, terms.notice, terms.grace
	}
	return err
}

// askSiteFailover is a part of the wait for the lock. So a signal ends it, and so does --timeout.
func (s *settings) askSiteFailover(signals <-chan os.Signal) (d time.Duration, err error) {
	limit, began := s.locker.WaitLimit, time.Now()
	if s.locker.Try {
		limit = 0
	}
	ctx, cancel := withWaitLimit(limit)
	defer cancel()
	answered := make(chan struct{})
	go func() {
		defer close(answered)
		d, err = sitefailover.Ask(ctx, &s.locker)
	}()
	select {
	case sig := <-signals:
		cancel()
		<-answered
		return 0, signalled(sig.(syscall.Signal))
	case <-answered:
	}
	if errors.Is(err, client.ErrTimeout) {
		return 0, fmt.Errorf("%w: no lock server has answered", err)
	}
	if limit > 0 {
		s.locker.WaitLimit = max(limit-time.Since(began), min(limit, shortestWait))
	}
	return d, err
}
