package options

import (
	"time"

	"github.com/spf13/pflag"
)

// ShortOutage is long enough for the restart of a server. An unattended --try waits that long.
const ShortOutage = 5 * time.Second

// readRetries decides how long lockersh looks for a server.
//
// If a node answers that the cluster has no leader, lockersh first waits 30 s for an election, or 2 s with --try. The 7 s of
// --try start again whenever a node says that the cluster works, as under overload. To withdraw a request that got no
// answer, lockersh needs up to 4 s more.
//
// With only --connect-delay, lockersh makes three tries, but one if it has --try without --once.
//
// With --locklist, lockersh gives up after one try.
func (s *Options) readRetries(r *raw, fs *pflag.FlagSet) {
	o := &s.locker
	o.ConnectTries = r.connectTries
	if fs.Changed("connect-delay") {
		o.ConnectDelay = max(time.Duration(r.connectDelay), 1) // 0 would mean the default
	}
	// With --once, --try only leaves the run to another host. In an outage, no host would run it.
	hurried := r.list || r.try && r.once == 0
	switch {
	case !hurried || r.connectTries != 0:
	case r.list || o.ConnectDelay > 0:
		o.ConnectTries = 1
	case s.terminal: // the patience limits the one try
		o.ConnectTries, o.ConnectPatience = 1, ShortOutage
	default:
		o.ConnectPatience = ShortOutage
	}
}
