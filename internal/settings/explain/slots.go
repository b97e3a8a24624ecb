package explain

import (
	"fmt"
	"strings"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/internal/rules/ident"
	"github.com/lockerd/lockerd/internal/rules/request"
	"github.com/lockerd/lockerd/transport"
)

// maxNumbers is how many slot numbers of one hold a line shows.
const maxNumbers = 16

// Mode says how a hold shares its lock, for example "slots 0,1 (3 of 8), reserved".
func Mode(h api.Hold) string {
	text := Name(h.Mode)
	if len(h.Numbers) > 0 {
		text = Slots(h.Numbers, h.Takes, len(h.Locks))
	}
	if h.Used > 0 && h.Slots > 0 {
		text += fmt.Sprintf(" (%d of %d)", h.Used, h.Slots)
	}
	switch {
	case h.Reserved:
		text += ", reserved"
	case h.Under != 0:
		text += fmt.Sprintf(", under %d", h.Under)
	}
	return text
}

// Slots names the slots of a hold that has so many locks.
func Slots(numbers, takes []uint32, locks int) string {
	switch {
	case len(numbers) == 1:
		return fmt.Sprintf("slot %d", numbers[0])
	case len(numbers) > maxNumbers:
		return fmt.Sprintf("%d slots", len(numbers))
	}
	return "slots " + transport.JoinNumbers(numbers, takes, locks)
}

// Parts names what a hold has of each of its locks, as in "slots 0,1 of gpu, workdir".
func Parts(numbers, takes []uint32, locks []string) string {
	parts := make([]string, len(locks))
	for i, lock := range locks {
		parts[i] = transport.Printable(lock)
		if own := request.NumbersOf(numbers, takes, locks, lock); len(own) > 0 {
			parts[i] = Slots(own, nil, 1) + " of " + parts[i]
		}
	}
	return strings.Join(parts, ", ")
}

// Wish is like Mode, for a waiter.
func Wish(w api.Waiter) string {
	text := Name(w.Mode)
	if w.Take > 1 {
		text += fmt.Sprintf(", takes %d", w.Take)
	}
	if len(w.Takes) > 0 {
		parts := make([]string, len(w.Takes))
		for i, n := range w.Takes {
			parts[i] = "all"
			if n > 0 {
				parts[i] = fmt.Sprint(n)
			}
		}
		text += ", takes " + strings.Join(parts, ":")
	}
	if w.Newest {
		text += ", newest"
	}
	if w.Standby {
		text += ", standby"
	}
	return text
}

// Held returns "reserved" for a reservation, and "held" for other holds.
func Held(h api.Hold) string {
	if h.Reserved {
		return "reserved"
	}
	return "held"
}

// holdDetails returns the lines about a hold's descriptor, slots, reservation and reason.
func holdDetails(h api.Hold) (lines []string) {
	if h.Under != 0 {
		lines = append(lines, fmt.Sprintf("  it runs under the hold with fence %d", h.Under))
	}
	if ident.LockedFileOf(h.Owner) != (ident.LockedFile{}) {
		lines = append(lines, "  it lasts while a process on "+HostOf(h)+" has the file's descriptor; fuser -v with the file's path lists these there, and also the waiters")
	}
	if len(h.Numbers) > 0 {
		lines = append(lines, "  it has "+Slots(h.Numbers, h.Takes, 1))
	}
	if h.Reason != "" {
		lines = append(lines, "  its reason: "+Name(h.Reason))
	}
	if h.Reserved && h.Ending == nil && h.Left != nil {
		lines = append(lines, "  the reservation ends in "+Duration(*h.Left))
	} else if h.Ending == nil && h.Left != nil {
		lines = append(lines, "  its time limit ends in "+Duration(*h.Left))
	}
	return lines
}

// Obstacle returns the end of a line about a busy lock: its slots, its cap, who has stopped its grants, and the first reason of a holder.
// The text is empty, or begins with a semicolon.
func Obstacle(why api.Why) (text string) {
	if why.Used > 0 && why.Slots > 0 {
		text = fmt.Sprintf("; %d of %d slots are in use", why.Used, why.Slots)
		if why.PerUser > 0 {
			text += fmt.Sprintf(", and each user may have %d", why.PerUser)
		}
	}
	if why.Elsewhere > 0 {
		text += "; " + Elsewhere(why.Elsewhere, why.ElsewhereOverdue)
	}
	if why.Stopped == 1 {
		text += "; 1 slot is stopped (see lockctl pauses)"
	} else if why.Stopped > 1 {
		text += fmt.Sprintf("; %d slots are stopped (see lockctl pauses)", why.Stopped)
	}
	if len(why.SlotStops) > 0 {
		text += "; " + slotStop(why.SlotStops[0])
	}
	if stop := GrantStop(why); stop != "" {
		text += "; " + stop
	}
	for _, h := range why.Holders {
		if h.Reason != "" {
			return fmt.Sprintf("%s; %s for %q", text, Held(h.Hold), transport.FromUTF8(h.Reason))
		}
	}
	return text
}
