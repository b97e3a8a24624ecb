package options

import (
	"errors"
	"time"

	"github.com/spf13/pflag"
)

const minRunDefault = time.Minute

// readYield reads --preemptible and --min-run.
func (s *Options) readYield(r *raw, fs *pflag.FlagSet) error {
	switch {
	case r.preemptible:
		s.locker.PreemptAfter = max(time.Duration(r.minRun), time.Millisecond) // 0 would mean never
	case fs.Changed("min-run"):
		return errors.New("--min-run needs --preemptible")
	}
	s.locker.Movable = r.checkpoint != ""
	return nil
}
