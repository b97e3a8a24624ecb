package main

import (
	"strings"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/internal/holding/holder"
	"github.com/lockerd/lockerd/internal/settings/explain"
	"github.com/lockerd/lockerd/transport"
)

// This file has the line of --verbose that says what happens to the lock if this host falls silent.

// outlookTeller returns keep.Frontend.Outlook, which prints each new answer.
func (s *runState) outlookTeller(l *client.Locker) func(t holder.Terms, pinnedBy string) {
	inCluster := !s.opt.Local && l.Fence() != 0 // a server of IPC::Locker has no fences
	if !s.opt.Verbose || !inCluster {
		return nil
	}
	names, told := heldNames(l), ""
	return func(t holder.Terms, pinnedBy string) {
		line := s.outlook(t, pinnedBy).String()
		if line != told {
			told = line
			s.notice("%s: %s", names, line)
		}
	}
}

// tellOutlook is for the modes without a shepherd, in which the answer never changes. writesTo is from refreshFiles.
func (s *runState) tellOutlook(l *client.Locker, writesTo string) {
	tell := s.outlookTeller(l)
	if tell != nil {
		tell(holder.Terms{Lease: s.locker.Lease, Writes: holder.Writes{Path: writesTo, Named: true}}, "")
	}
}

func (s *runState) outlook(t holder.Terms, pinnedBy string) explain.Outlook {
	o := explain.Outlook{Hold: api.Hold{
		Failover: t.Failover.Milliseconds(), Lease: t.Lease.Milliseconds(), Pinned: pinnedBy != "", PinnedBy: transport.ToUTF8(pinnedBy),
	}}
	o.Writes = t.Writes.Path != ""
	o.Replaceable = s.locker.Replace && !s.locker.Awaited
	failsOverAlone := s.locker.Divide != s.commonFence && t.Failover > 0 // see runPart
	o.Inner = s.locker.Divide != 0 && !failsOverAlone
	if s.locker.HoldLimit != client.NoLimit {
		o.Limit = s.locker.HoldLimit.Milliseconds()
	}
	switch {
	case s.opt.Stdio:
		o.ToMove = "--lease"
	case s.opt.Exec, s.opt.Process > 0:
		o.ToMove = "--hold"
	default:
		o.ToMove = "--failover"
	}
	if t.RisksLateWrites() {
		o.Risk, o.ToPin = transport.ToUTF8(t.Writes.Path), optionsToPin(t)
	}
	return o
}

// optionsToPin returns what a job must add to its command line, so that its writes keep the lock.
func optionsToPin(t holder.Terms) string {
	var options []string
	if t.Lease > 0 {
		options = append(options, "--lease 0")
	}
	if t.AcceptsLateWrites {
		options = append(options, "--no-accept-late-writes")
	}
	if t.Writes.NoNode && !t.Writes.Named {
		options = append(options, "--files")
	}
	return strings.Join(options, " with ")
}
