package options

import (
	"errors"
	"slices"
	"strings"

	"github.com/spf13/pflag"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/transport"
)

// readPool reads --newest, --replace, --reason, --ticket and --print-env.
func (s *Options) readPool(r *raw, fs *pflag.FlagSet) error {
	if r.printEnv && !fs.Changed("for") {
		return errors.New("--print-env needs --for: a command gets the variables by itself")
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
func TakesSlots(o *client.Options, pooled bool) bool {
	return o.Slots > 0 || o.Take > 0 && !o.Shared && (pooled || o.All || len(o.Locks) == 1)
}

// TakeOf returns how many slots the request wants of a lock that has slots. 0 stands for the lock itself.
func TakeOf(o *client.Options, name string) uint32 {
	if a, ok := o.Amounts[name]; ok {
		return max(1, a.Take)
	}
	if TakesSlots(o, true) {
		return max(1, o.Take)
	}
	return 0
}

// warnOfStrayAmounts warns of NAME=N where it takes no slots, so that the job would run without them.
func (s *Options) warnOfStrayAmounts(command []string) {
	if s.locker.Amounts == nil {
		return // names such as shard=3 are common
	}
	if i := slices.IndexFunc(s.locker.Locks, looksLikeAmount); i >= 0 && !s.Quiet {
		s.Warnings = append(s.Warnings, transport.Excerpt(s.locker.Locks[i])+" counts as the name of a lock; for slots of a pool, use --take")
	}
	if len(command) > 1 && looksLikeAmount(command[0]) {
		word := "NAME=N in word 1" // see nameWord
		if s.terminal {
			word = transport.Excerpt(command[0])
		}
		s.warn("%s counts as a part of the command; for slots of a further pool, repeat --take", word)
	}
}

// looksLikeAmount reports whether a word has the form NAME=N. A name in capitals is that of a variable.
func looksLikeAmount(word string) bool {
	name, n, _ := strings.Cut(word, "=")
	return name != strings.ToUpper(name) && n != "" && strings.Trim(n, "0123456789") == ""
}
