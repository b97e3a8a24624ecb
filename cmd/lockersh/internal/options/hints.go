package options

import (
	"errors"
	"strings"

	"github.com/spf13/pflag"

	"github.com/lockerd/lockerd/getopt"
	"github.com/lockerd/lockerd/internal/settings/suggest"
)

// advise adds advice to an error of getopt. The users of etcdctl lock expect --ttl.
func advise(err error, args []string) error {
	missing := missingFlockOption(err, args)
	if missing != nil {
		return missing
	}
	if strings.HasPrefix(err.Error(), "unknown option --ttl") {
		return errors.New("there is no --ttl, because a lock lasts as long as its job; use --lease for a TTL that lockersh renews, --failover to free the lock of a dead host, or --hold to limit the job")
	}
	return suggest.Or(err, ", see lockersh -h")
}

// warnOfNoWait warns of --nowait. It looks like --try, but is a released abbreviation of --no-wait-all.
func (s *Options) warnOfNoWait(r *raw, fs *pflag.FlagSet) {
	word := getopt.Spelling(fs.Lookup("wait-all"))
	if strings.EqualFold(strings.ReplaceAll(word, "-", ""), "nowait") && !r.try && !r.quiet {
		s.warn("%s is short for --no-wait-all, so lockersh still waits for a busy lock; use --try to give up at once", word)
	}
}

// slotHint explains --slot, or returns "" without it. In lockctl it names one slot, but here it is a released abbreviation of --slots.
func slotHint(fs *pflag.FlagSet) string {
	word, _, _ := strings.Cut(getopt.Spelling(fs.Lookup("slots")), "=")
	if strings.EqualFold(strings.TrimLeft(word, "-"), "slot") {
		return word + " is short for --slots, so it states the size of the pool, and chooses no slot; for any one of N slots, write --slots N"
	}
	return ""
}
