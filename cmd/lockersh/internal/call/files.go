package call

import (
	"context"
	"slices"
	"syscall"
	"time"

	"github.com/lockerd/lockerd/cmd/internal/logpipe"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/jobfiles"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/nested"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/query"
	"github.com/lockerd/lockerd/internal/holding/keep"
	"github.com/lockerd/lockerd/internal/holding/locker"
	"github.com/lockerd/lockerd/internal/host/netfs"
)

// This file opens the file of --log and the paths of --files for a call. Package jobfiles does the work on them.

// ExpectNeighbours is called at the grant g, before anything copies the files.
func (s *Call) ExpectNeighbours(g locker.Grant) {
	if len(s.Files.Paths) == 0 {
		return
	}
	if !keep.IsWhole(&s.Request, g) || len(g.Locks) < len(s.Request.Locks) { // another job may get another of the names
		s.Files.Neighbours = netfs.NeighboursFromNow()
	}
}

func (s *Call) fileWait() jobfiles.Wait {
	return jobfiles.Wait{Began: s.WaitBegan, Limit: s.Request.WaitLimit, Quiet: s.Opt.Quiet, Asked: len(s.Opt.Files) > 0}
}

// openFiles opens the log, and finds the files that the lock protects. A long wait so far counts for --timeout.
func (s *Call) openFiles() (err error) {
	var log *jobfiles.Log
	name, isDirect := s.Opt.LogPath, s.Opt.LogDirect || s.mayBeSaved() // a checkpoint cannot contain the copier
	switch {
	case name != "" && jobfiles.MayHaveFileServer():
		err = netfs.Run(context.Background(), func(t *netfs.Task) (err error) {
			t.Visit(name)
			log, err = jobfiles.OpenLog(name, isDirect)
			return err
		}, s.fileWait().Slow())
	case name != "":
		log, err = jobfiles.OpenLog(name, isDirect)
	case s.Opt.Batch != nil: // an outer lockersh may have a log, whose pipe a checkpoint cannot contain
		logpipe.Bypass(syscall.Stdout)
		logpipe.Bypass(syscall.Stderr)
	}
	if err != nil {
		return err
	}
	if log != nil {
		s.Command.Output = log.Output()
	}
	s.Files = jobfiles.New(s.Opt.Files, log, s.Opt.Quiet)
	if limit, spent := s.Request.WaitLimit, time.Since(s.WaitBegan); limit > 0 && spent > netfs.SlowTime {
		s.Request.WaitLimit, s.WaitBegan = max(limit-spent, min(limit, query.ShortestWait)), time.Now()
	}
	return nil
}

// mayBeSaved reports whether the command has checkpoints, or runs under the hold of a job that has.
func (s *Call) mayBeSaved() bool {
	return s.Opt.Batch != nil || s.Opt.Reentrant && slices.ContainsFunc(s.Outer, func(o nested.Hold) bool { return o.Saved })
}

func (s *Call) Refresher() jobfiles.Refresher {
	return jobfiles.Refresher{Files: s.Files, Wait: s.fileWait(), IsInner: len(s.Outer) > 0, AcceptsLateWrites: s.Opt.AcceptLateWrites, OnStall: s.OnStall}
}
