package client

import (
	"time"

	"github.com/lockerd/lockerd/internal/clienthost"
)

func init() {
	clienthost.Deputize = deputize
	clienthost.Options = func(p *clienthost.Process) any { return Options{simulated: p, PID: p.PID} }
	clienthost.NewClient = func(p *clienthost.Process, servers []string) (any, error) {
		return newClient(Options{simulated: p, PID: p.PID, Hosts: servers})
	}
}

// now reads the clock of the holder's host: see [Clock].
func (o *Options) now() time.Duration {
	if o.simulated != nil {
		return o.simulated.Clock()
	}
	return bootTime()
}

// hasEnded reports whether it is certain that a process of the holder's host has ended.
func (o *Options) hasEnded(pid int) bool {
	if o.simulated != nil {
		return o.simulated.Ended(pid)
	}
	return isDead(pid)
}
