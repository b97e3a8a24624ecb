package options

import (
	"github.com/spf13/pflag"

	"github.com/lockerd/lockerd/internal/rules/conflicts"
)

// checkConflicts looks only at the options that differ from their defaults. So --no-exec and --lease 0 do not count.
func checkConflicts(fs *pflag.FlagSet) error {
	return conflicts.Check(func(name string) bool {
		f := fs.Lookup(name)
		return f.Changed && f.Value.String() != f.DefValue
	})
}

// checkRequest applies the limits and conflicts of a request to the finished settings.
func (s *Options) checkRequest() error {
	if !s.Stdio && (s.locker.Replace || s.locker.PreemptAfter > 0 || s.locker.Movable || s.Guests || s.locker.Failover > 0) {
		s.locker.Notice = EndingTime(s.job.Grace)
	}
	o := s.locker
	o.Ticket = s.Ticket
	return o.CheckTerms()
}
