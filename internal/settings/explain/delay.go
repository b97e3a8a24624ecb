package explain

import (
	"fmt"

	"github.com/lockerd/lockerd/cluster/api"
)

// WaitReason says why a waiter waits, or why it goes first. It returns "" for a plain place in a queue.
// lockctl why, lockctl locks and every page of the console show this text, so that they agree.
func WaitReason(w api.Waiter) string {
	first := precedence(w)
	switch d := w.Delay; {
	case w.Deadlocked:
		return "in a deadlock"
	case d != nil && first == "":
		return delay(d)
	case d != nil && !onlyShrinksPool(d):
		return delay(d) + "; " + first
	case w.Away: // this answer has no Delay
		return "passed over"
	case w.Deferred && first == "":
		return "deferred"
	}
	return first
}

// precedence says why a waiter stands before others, whatever their priorities.
func precedence(w api.Waiter) string {
	switch {
	case w.Displaces:
		return "holders give way"
	case w.Continues:
		return "continues a job"
	}
	return ""
}

func onlyShrinksPool(d *api.Delay) bool {
	return !d.Short && (d.Cause == api.DelayStoppedSlots || d.Cause == api.DelayOutside)
}

func delay(d *api.Delay) string {
	of, short := "", ""
	if d.Lock != "" {
		of = " of " + Name(d.Lock)
	}
	if d.Short {
		short = "passed over: too few slots are left, because "
	}
	switch d.Cause {
	case api.DelayDrain:
		return "passed over: " + stop(d, "its host is drained")
	case api.DelayDisconnected:
		return "passed over: its node is disconnected"
	case api.DelayRestore:
		return "no grants yet after a restore"
	case api.DelayPause:
		return stop(d, "a lock that it needs is paused")
	case api.DelayStoppedSlots:
		return short + stop(d, "slots of another pool are stopped")
	case api.DelayOutside:
		if d.Slots == 0 {
			return short + "slots of another pool are in use outside the cluster"
		}
		return short + SlotCount(d.Slots) + of + " " + isOrAre(d.Slots) + " in use outside the cluster"
	case api.DelayCap:
		return "at the cap" + of
	case api.DelayRoom:
		return "behind its user's first job"
	case api.DelayFiller:
		return "deferred filler"
	}
	return Name(d.Cause)
}

// stop says who has ordered a stop, and why. The text hidden stands in for a stop that lock rules hide.
func stop(d *api.Delay, hidden string) string {
	s := d.Stop
	if s == nil {
		return hidden
	}
	var deed string
	switch {
	case s.Scope == api.ScopeHost:
		deed = "drained the host " + Name(s.Name)
	case s.Scope == api.ScopeLock:
		deed = "paused the lock " + Name(s.Name)
	case s.Scope == api.ScopeSlot:
		deed = fmt.Sprint("stopped slot ", s.Slot, " of ", Name(s.Name))
	case s.Name == "":
		deed = "paused all locks"
	default:
		deed = "paused the locks that begin with " + Name(s.Name)
	}
	text := Name(s.By) + " has " + deed
	if s.Reason != "" {
		text += " (" + Name(s.Reason) + ")"
	}
	if d.Slots > 1 {
		text += fmt.Sprintf("; %d slots are stopped in all", d.Slots)
	}
	return text
}

// SlotCount returns a number of slots with its noun.
func SlotCount(n uint32) string {
	if n == 1 {
		return "1 slot"
	}
	return fmt.Sprint(n, " slots")
}

func isOrAre(n uint32) string {
	if n == 1 {
		return "is"
	}
	return "are"
}
