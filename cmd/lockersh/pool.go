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

// readPool reads --take, --newest, --replace, --reason, --ticket and --print-env.
func (s *settings) readPool(r *raw, fs *pflag.FlagSet) error {
	several := len(s.locker.Locks) > 1 && !r.all
	switch {
	case fs.Changed("take") && r.take == 0:
		return errors.New("--take: the number must be 1 or more")
	case r.take > 0 && (r.once > 0 || r.checkpoint != ""):
		return errors.New("--take cannot be used with --once or --checkpoint: they need one whole lock")
	case (r.newest || r.replace) && r.try:
		return errors.New("--newest and --replace cannot be used with --try: the newest request must wait, or no job would run")
	case r.replace && (fs.Changed("for") || r.release):
		return errors.New("--replace needs a command that lockersh can end; with --for, use --newest")
	case r.replace && (r.shared || r.slots > 0 || r.take > 0 || several || r.once > 0):
		return errors.New("--replace needs one whole lock, or --all: it cannot be used with --shared, --slots, --take or --once")
	case r.printEnv && (!fs.Changed("for") || r.release):
		return errors.New("--print-env needs --for: a command gets the variables by itself")
	case r.ticket != "" && (r.shared || r.slots > 0 || r.take > 0 || r.newest || r.replace || r.once > 0 || r.checkpoint != ""):
		return errors.New("--ticket runs at once, with the reservation's slots: it cannot be used with --shared, --slots, --take, --newest, --replace, --once or --checkpoint")
	}
	o := &s.locker
	o.Take, o.Newest, o.Replace, o.Reason = r.take, r.newest, r.replace, r.reason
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
	o.Locks, o.All, s.reentrant = r.Locks, true, false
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
