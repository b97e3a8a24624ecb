package main

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/lockerd/lockerd/client/admin"
	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/internal/settings/explain"
)

// withSlots narrows a request to the slots of the options --slot, if there are any.
//
// One command takes up to 4,096 numbers, in up to 512 bytes.
func withSlots(req api.PauseRequest, options []string) (api.PauseRequest, error) {
	switch {
	case len(options) == 0:
		return req, nil
	case req.Scope != api.ScopeLock:
		return req, errors.New("--slot needs the name of one pool, not a prefix or a node")
	case slices.Contains(options, ""):
		return req, errors.New("--slot is empty; is a variable not set?")
	}
	numbers, err := explain.ParseSlotRanges(strings.Join(options, ","))
	if err != nil {
		return req, fmt.Errorf("--slot: %w", err)
	}
	req.Scope, req.Slots = api.ScopeSlot, explain.SlotRanges(numbers)
	return req, nil
}

// slotAdvice recognizes a name such as gpu[1], which the history prints. It returns the pool, and the command that
// the user probably means. Both are "" for other names.
func slotAdvice(verb string, req api.PauseRequest) (pool, advice string) {
	m := regexp.MustCompile(`^(.+)\[(\d[\d,-]*)\]$`).FindStringSubmatch(req.Name)
	if m == nil || req.Scope != api.ScopeLock && req.Scope != api.ScopeSlot {
		return "", ""
	}
	return m[1], fmt.Sprintf("for %s of %s, run lockctl %s --slot %s %s", explain.NamedSlots(m[2]), plain(m[1]), verb, m[2], explain.Argument(m[1]))
}

// isKnownLock reports whether a lock is in use, has been, or has a stored count.
func isKnownLock(why api.Why) bool { return why.Slots > 0 || why.Holds+why.Queue+len(why.Runs) > 0 }

// beyondCount returns a note if one of the slots is beyond the pool's present count, or else "". The table
// cannot refuse such a number if the jobs state the count, because the next job may state a higher one.
func beyondCount(why api.Why, slots string) string {
	numbers, _ := explain.ParseSlotRanges(slots) // other scopes have none
	if why.Slots == 0 || len(numbers) == 0 || slices.Max(numbers) < why.Slots {
		return ""
	}
	return fmt.Sprintf("%s now grants only the slots 0 to %d; check the number with lockctl usage %s", plain(why.Lock), why.Slots-1, explain.Argument(why.Lock))
}

// checkPoolName catches a stop that is meant for a slot, and would stop nothing. A name may contain brackets,
// and an idle pool may be unknown. So it refuses only the clear case, and otherwise returns a note, or "".
func (p *program) checkPoolName(ctx context.Context, req api.PauseRequest) (note string, err error) {
	pool, advice := slotAdvice("pause", req)
	if pool == "" && req.Scope != api.ScopeSlot {
		return "", nil
	}
	look := func(name string) (api.Why, error) {
		return ask(ctx, p, func(c *admin.Client, ctx context.Context) (api.Why, error) { return c.Why(ctx, name, "") })
	}
	why, err := look(req.Name)
	switch {
	case errors.Is(err, admin.ErrRefused): // the request to pause decides about rights and names
		return advice, nil
	case err != nil:
		return "", err
	case isKnownLock(why):
		return beyondCount(why, req.Slots), nil
	case pool == "":
		return fmt.Sprintf("no pool %s is known yet; check the name with lockctl slots or lockctl history", plain(req.Name)), nil
	}
	why, _ = look(pool) // after an error, the note must do
	if isKnownLock(why) {
		return "", fmt.Errorf("no lock has the name %s; %s", plain(req.Name), advice)
	}
	return fmt.Sprintf("%s means a lock with exactly this name; %s", plain(req.Name), advice), nil
}

// presentState finds a pause in a list. For several slots, it adds up their holds. ok is false if the pause, or a
// part of it, has ended.
func presentState(list []api.Pause, pause api.Pause) (sum api.Pause, ok bool) {
	missing := make(map[string]bool)
	numbers, _ := explain.ParseSlotRanges(pause.Slots) // other scopes have none
	for _, n := range numbers {
		missing[fmt.Sprint(n)] = true
	}
	for _, v := range list {
		if v.Scope == pause.Scope && v.Name == pause.Name && (v.Scope != api.ScopeSlot || missing[v.Slots]) {
			delete(missing, v.Slots)
			sum.Holds, sum.Overdue, sum.Waiters, ok = sum.Holds+v.Holds, sum.Overdue+v.Overdue, sum.Waiters+v.Waiters, true
			sum.Stalled += v.Stalled
		}
	}
	return sum, ok && len(missing) == 0
}
