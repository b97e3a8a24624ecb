package main

import (
	"errors"
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/spf13/pflag"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/cmd/internal/ticket"
)

// readPool reads --newest, --replace, --reason, --ticket and --print-env.
func (s *settings) readPool(r *raw, fs *pflag.FlagSet) error {
	if r.printEnv && !fs.Changed("for") {
		return errors.New("--print-env needs --for: a command gets the variables by itself")
	}
	o := &s.locker
	o.Newest, o.Replace, o.Reason = r.newest, r.replace, r.reason
	s.guests, o.Guests = r.guests, r.guests && r.ticket == ""
	s.ticket, s.printEnv = r.ticket, r.printEnv
	return nil
}

// findReservation replaces the wanted locks with those of the ticket's reservation.
func (s *settings) findReservation() (err error) {
	o := &s.locker
	if o.Ticket, err = ticket.Read(s.ticket); err != nil {
		return misuse{err}
	}
	l, err := client.New(*o)
	if err != nil {
		return misuse{err}
	}
	ctx, cancel := withWaitLimit(o.WaitLimit)
	defer cancel()
	r, err := l.Reservation(ctx)
	if err != nil {
		return err
	}
	if missing := without(o.Locks, r.Locks); len(missing) > 0 && (o.All || len(missing) == len(o.Locks)) {
		return fmt.Errorf("%w: it is for %s, not for %s", client.ErrStale, showNames(r.Locks), showNames(missing))
	}
	s.reentrant, s.commonFence, o.Guests = false, r.Fence, s.guests && s.divides()
	switch {
	case !s.divides():
		o.Locks, o.All = r.Locks, true
	case len(o.Locks) == 0 && len(r.Locks) > 1 && len(r.Slots) > 0 && !o.All:
		return misuse{fmt.Errorf("the ticket is for %s: name the pool, as in --take NAME=%d", showNames(r.Locks), o.Take)}
	case len(o.Locks) == 0:
		o.Locks = r.Locks
	default:
		o.Locks = without(o.Locks, without(o.Locks, r.Locks))
	}
	return nil
}

// takesSlots reports whether the request is for slots. With --take and a choice of names, that depends
// on the cluster: pooled says whether the locks are known to have slots.
func (s *settings) takesSlots(pooled bool) bool {
	o := &s.locker
	return o.Slots > 0 || o.Take > 0 && !o.Shared && (pooled || o.All || len(o.Locks) == 1)
}

// wantedNames returns how many of its locks the request needs. For pooled, see takesSlots.
func (s *settings) wantedNames(pooled bool) int {
	switch {
	case s.locker.All:
		return len(s.locker.Locks)
	case s.takesSlots(pooled):
		return 1
	}
	return int(max(1, s.locker.Take))
}

// grantVariables is lockVariables for a request of this lockersh. A lock without slots leaves
// LOCKER_SLOTS alone, so that a job keeps its GPUs inside a second lock. But if an older cluster has
// granted slots without numbers, the numbers of an outer hold must not pass for them.
func (s *settings) grantVariables(g client.Grant) []string {
	g.Fence = s.jobFence(g.Fence)
	if s.locker.Slots > 0 && len(g.Slots) == 0 {
		return append(lockVariables(g), slotsVariable)
	}
	return lockVariables(g)
}

const slotsVariable = "LOCKER_SLOTS"

// printVariables prints changes to the environment as commands for a POSIX shell.
func printVariables(changes []string) error {
	var text strings.Builder
	for _, change := range changes {
		if name, value, set := strings.Cut(change, "="); set {
			fmt.Fprintf(&text, "export %s=%s\n", name, quoted(value))
		} else {
			fmt.Fprintf(&text, "unset %s\n", name)
		}
	}
	if _, err := io.WriteString(os.Stdout, text.String()); err != nil {
		return fmt.Errorf("cannot print the variables: %w", err)
	}
	return nil
}
