package options

import (
	"errors"
	"strings"

	"github.com/spf13/pflag"

	"github.com/lockerd/lockerd/internal/settings/getopt"
	"github.com/lockerd/lockerd/internal/settings/suggest"
)

// advise adds advice to an error of getopt. The users of etcdctl lock expect --ttl.
func advise(err error, args []string) error {
	unknown, _ := errors.AsType[getopt.NameError](err) // other errors leave the name empty
	missing := missingFlockOption(unknown.Name, args)
	if missing != nil {
		return missing
	}
	if strings.HasPrefix(unknown.Name, "ttl") {
		return errors.New("there is no --ttl, because a lock lasts as long as its job; use --lease for a TTL that lockersh renews, --failover to free the lock of a dead host, or --hold to limit the job")
	}
	return suggest.Or(err, ", see lockersh -h")
}

// checkAbbreviations refuses the abbreviations that look like other options. In lockctl, --slot names one slot.
func checkAbbreviations(fs *pflag.FlagSet) error {
	typed := func(name string) string {
		word, _, _ := strings.Cut(getopt.Spelling(fs.Lookup(name)), "=")
		return strings.ToLower(strings.ReplaceAll(word, "-", ""))
	}
	switch {
	case typed("wait-all") == "nowait":
		return errors.New("--nowait has two meanings: use --try to give up if the lock is busy, or --no-wait-all to release it when the command ends")
	case typed("slots") == "slot":
		return errors.New("--slot chooses no slot: for any one of N slots, write --slots N; for one particular device, give it a lock of its own, as in --lock gpu3")
	}
	return nil
}
