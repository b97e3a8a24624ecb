package options

import (
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/pflag"

	"github.com/lockerd/lockerd/cmd/internal/ticket"
	"github.com/lockerd/lockerd/internal/holding/locker"
)

// readPool reads --newest, --replace, --reason, --ticket and --print-env.
func (s *Options) readPool(r *raw, fs *pflag.FlagSet) error {
	if r.printEnv && !fs.Changed("for") {
		return errors.New("--print-env needs --for: a command gets the variables by itself")
	}
	if r.ticket != "" {
		err := ticket.CheckHidden(r.ticket)
		if err != nil {
			return err
		}
	}
	o := &s.locker
	o.Newest, o.Replace, o.Reason = r.newest, r.replace, r.reason
	// The caller of --stdio sets its own limit with --notice, but cannot hurry a file server.
	o.Awaited = r.replace && (!r.stdio || len(r.files) > 0)
	s.Guests, o.Guests = r.guests, r.guests && r.ticket == ""
	s.Ticket, s.PrintEnv = r.ticket, r.printEnv
	return nil
}

// TakesSlots reports whether the request is for slots. With --take and a choice of names, that depends
// on the cluster: pooled says whether the locks are known to have slots.
func TakesSlots(o *locker.Options, pooled bool) bool {
	return o.Slots > 0 || o.Take > 0 && !o.Shared && (pooled || o.All || len(o.Locks) == 1)
}

// TakeOf returns how many slots the request wants of a lock that has slots. 0 stands for the lock itself.
func TakeOf(o *locker.Options, name string) uint32 {
	if a, ok := o.Amounts[name]; ok {
		return max(1, a.Take)
	}
	if TakesSlots(o, true) {
		return max(1, o.Take)
	}
	return 0
}

// checkStrayAmount refuses NAME=N at the start of the command of a job that takes slots with NAME=N.
func (s *Options) checkStrayAmount(words []string) error {
	if s.locker.Amounts == nil || len(words) < 2 || !looksLikeAmount(words[0]) {
		return nil
	}
	return fmt.Errorf("%s has the form NAME=N, but takes no slots: for a further pool, repeat --take or --slots; to set a variable, put env before it", s.nameWord(words, 0))
}

// looksLikeAmount reports whether a word has the form NAME=N. A name in capitals is that of a variable.
func looksLikeAmount(word string) bool {
	name, n, _ := strings.Cut(word, "=")
	return name != strings.ToUpper(name) && n != "" && strings.Trim(n, "0123456789") == ""
}
