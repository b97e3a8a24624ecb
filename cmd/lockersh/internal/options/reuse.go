package options

// This file lets the helper for Java and Node parse a list of options once, and reuse the result for calls with other lock names.

// HasOneLock reports whether the name of the only lock has had no effect on the other options.
func (s *Options) HasOneLock() bool {
	return len(s.locker.Locks) == 1 && s.locker.Amounts == nil && len(s.Warnings) == 0
}

// WithLock returns the same options for a lock with another name. It needs [Options.HasOneLock].
func (s *Options) WithLock(name string) *Options {
	renamed := *s
	renamed.locker.Locks = []string{name}
	return &renamed
}
