package command

import (
	"errors"
	"os"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/cmd/lockersh/internal/exitcode"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/options"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/query"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/job"
)

// This file asks the servers for their default failover time, which a job without --failover takes.
//
// Under a default failover time, a job that runs ssh or kubectl pins its hold. This pin ends within a quarter of the
// failover time after the client's end.

// siteTerms returns nil unless the job may take the failover time of the servers.
func (s commandCall) siteTerms() *options.SiteTerms {
	if s.Opt.SiteTerms == nil || s.MovesWithOuterJob() {
		return nil
	}
	err := job.Find(s.Command.Argv)
	if err != nil { // a mistyped command fails at once, even without a server
		return nil
	}
	return s.Opt.SiteTerms
}

// adoptSiteFailover asks for the servers' failover time, unless terms is nil.
func (s commandCall) adoptSiteFailover(terms *options.SiteTerms, signals <-chan os.Signal) error {
	if terms == nil {
		return nil
	}
	d, err := s.askSiteFailover(signals)
	if d > 0 {
		s.Request.Failover, s.Request.Lease, s.Request.Notice, s.Command.Grace = d, terms.Lease, terms.Notice, terms.Grace
	}
	return err
}

// askSiteFailover is a part of the wait for the lock. So a signal ends it, and so does --timeout.
func (s commandCall) askSiteFailover(signals <-chan os.Signal) (d time.Duration, err error) {
	limit, began := s.Request.WaitLimit, time.Now()
	if s.Request.Try {
		limit = 0
	}
	ctx, cancel := query.WithWaitLimit(limit)
	defer cancel()
	answered := make(chan struct{})
	go func() {
		defer close(answered)
		d, err = s.Request.AskSiteFailover(ctx)
	}()
	select {
	case sig := <-signals:
		cancel()
		<-answered
		return 0, exitcode.Signalled(sig.(syscall.Signal))
	case <-answered:
	}
	if errors.Is(err, locker.ErrTimeout) {
		return 0, exitcode.Unanswered(err)
	}
	if limit > 0 {
		s.Request.WaitLimit = max(limit-time.Since(began), min(limit, query.ShortestWait))
	}
	return d, err
}
