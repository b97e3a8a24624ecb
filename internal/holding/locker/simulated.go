package locker

import "time"

// now reads the clock of the holder's host: see [Clock].
func (o *Options) now() time.Duration {
	if o.Simulated != nil {
		return o.Simulated.Clock()
	}
	return bootTime()
}

// hasEnded reports whether it is certain that a process of the holder's host has ended.
func (o *Options) hasEnded(pid int) bool {
	if o.Simulated != nil {
		return o.Simulated.Ended(pid)
	}
	return isDead(pid)
}
