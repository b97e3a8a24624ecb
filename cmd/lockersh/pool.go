package main

import (
	"fmt"
	"io"
	"os"
	"strings"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/cmd/internal/ticket"
	"github.com/lockerd/lockerd/cmd/lockersh/internal/options"
)

// findReservation replaces the wanted locks with those of the ticket's reservation.
func (s *runState) findReservation() (err error) {
	o := &s.locker
	if o.Ticket, err = ticket.Read(s.opt.Ticket); err != nil {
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
	s.commonFence, o.Guests = r.Fence, s.opt.Guests && s.divides()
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

// wantedNames returns how many of its locks the request needs. For pooled, see options.TakesSlots.
func (s *runState) wantedNames(pooled bool) int {
	switch {
	case s.locker.All:
		return len(s.locker.Locks)
	case options.TakesSlots(&s.locker, pooled):
		return 1
	}
	return int(max(1, s.locker.Take))
}

// grantVariables is lockVariables for a request of this lockersh. A lock without slots leaves
// LOCKER_SLOTS alone, so that a job keeps its GPUs inside a second lock. But if an older cluster has
// granted slots without numbers, the numbers of an outer hold must not pass for them.
func (s *runState) grantVariables(g client.Grant) []string {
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
			fmt.Fprintf(&text, "export %s=%s\n", name, options.Quoted(value))
		} else {
			fmt.Fprintf(&text, "unset %s\n", name)
		}
	}
	if _, err := io.WriteString(os.Stdout, text.String()); err != nil {
		return fmt.Errorf("cannot print the variables: %w", err)
	}
	return nil
}
