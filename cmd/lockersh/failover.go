package main

import (
	"cmp"
	"strings"
	"sync/atomic"
	"time"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/getopt"
	"github.com/lockerd/lockerd/internal/holdtime"
	"github.com/lockerd/lockerd/job"
	"github.com/lockerd/lockerd/transport"
)

// failoverTime is the value of --failover: a time, or "off". A false in client.toml also means off.
type failoverTime struct{ getopt.Seconds }

// Set implements pflag.Value.
func (f *failoverTime) Set(text string) error {
	if word := strings.ToLower(strings.TrimSpace(text)); word == "off" || word == "false" {
		text = "0"
	}
	return f.Seconds.Set(text)
}

// setDeadlineHooks makes each renewal of a hold move the deadline of its job.
func setDeadlineHooks(o *client.Options, j *job.Job, c *containers) {
	margin := holdtime.Terms{Lease: o.Lease, Failover: o.Failover}.Margin()
	var pinned atomic.Bool // as in the latest renewal; the client has only one under way
	o.Hooks.Renewed = func(until time.Duration) {
		if pinned.Load() {
			j.ExtendPinned(until - margin)
		} else {
			j.Extend(until - margin)
		}
		c.extend(until - margin)
	}
	o.Hooks.PinnedBy = func() string { return pinnedBy(j, c) }
	o.Hooks.Pinned = func() bool {
		now := pinnedBy(j, c) != ""
		pinned.Store(now)
		if !now {
			j.Unpin()
		}
		return now
	}
}

func (s *settings) reportPause(j *job.Job, c *containers, paused bool) {
	if !paused {
		s.notice("the job still has the lock %s, and goes on", s.shownNames())
		return
	}
	pin := cmp.Or(j.PinnedBy(), c.unpaused())
	if clients := findClients(j, c); len(clients) > 0 {
		pin = "the work of " + clients[0].Name
	}
	if pin != "" {
		s.notice("no contact with the cluster; the job of the lock %s may work on in part, because lockersh has no control of %s; any other process of it waits for the cluster", s.shownNames(), transport.Printable(pin))
		return
	}
	s.notice("no contact with the cluster; the job is paused until it is known whether it still has the lock %s; TERM or Ctrl-C ends it", s.shownNames())
}
