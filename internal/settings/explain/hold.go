package explain

import (
	"fmt"
	"strings"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/internal/rules/fact"
	"github.com/lockerd/lockerd/internal/rules/warning"
	"github.com/lockerd/lockerd/transport"
)

// State is one fact about a hold. Both texts are safe to print.
type State struct {
	Word string // for a table or a tag; empty for a fact that needs no attention
	Text Advice // a clause that stands by itself
}

// States describes a hold. All commands and the console use it, so that they agree.
func States(h api.Hold) (list []State) {
	add := func(word, format string, args ...any) { list = append(list, State{word, Advise(format, args...)}) }
	switch {
	case h.Suspended != nil && h.Suspended.Ending:
		add("suspended (job ending)", "%s has saved its job in %s, and the job is ending", Name(h.Suspended.By), Name(h.Suspended.Context))
	case h.Suspended != nil:
		add("suspended", "its job is saved in %s, and waits for lockctl restart (suspended by %s)", Name(h.Suspended.Context), Name(h.Suspended.By))
	case keptFor(h) == api.KeptForChild:
		add("kept", "its program no longer answers; unless it is stopped, it has ended, and the lock is kept for a child or daemon that it has started")
	case h.Stranded: // Doubt names the work
	case keptFor(h) == api.KeptForOutside:
		add("", "its job includes %s", Name(strings.TrimPrefix(h.KeptBy, WithCommand)))
	case h.KeptBy != "":
		add("kept", "its command has ended, but the lock is kept by %s", Name(h.KeptBy))
	}
	doubts := doubtStates(h)
	switch {
	case h.Stranded:
	case h.Pinned:
		add("pinned", "%s", pinAdvice(h, doubts))
	case h.Vouched:
		add("vouched", "only its node vouches for the hold: its job is stopped, or paused because it cannot reach the cluster, as with a refused key")
	case h.Overdue && h.Under != 0:
		add("overdue", "the failover time has passed: its host has been silent for over %s, so it gives way to the next job that needs its place", Duration(h.Failover))
	case h.Overdue:
		add("overdue", "the failover time has passed: its host has been silent for over %s, so the next job can take the lock", Duration(h.Failover))
	case h.Failover > 0:
		fate, _ := ifSilent(h)
		add("", "%s", fate)
	}
	list = append(list, doubts...)
	if h.Continues {
		add("", "its job was restored from a checkpoint")
	}
	if h.Repeats {
		add("", "it repeats the work that it had done after that checkpoint")
	}
	if h.Intruder != "" {
		add("", "%s has had the lock since that checkpoint", Name(h.Intruder))
	}
	if h.StartedOver {
		add("", "its job has started anew, without a checkpoint")
	}
	if h.Checkpoint > 0 {
		add("", "its last good checkpoint is from %s", Time(h.Checkpoint))
	}
	switch {
	case h.WarningKind == warning.Caveat:
		add("", "%s", Warning(h.Warning))
	case h.Warning != "":
		add("warning", "%s", Warning(h.Warning))
	}
	switch {
	case h.Ending != nil:
		add("ending", "%s", ending(h))
	case h.PreemptIn > 0:
		add("preemptible", "it gives way to a priority above %d, but may first work for another %s", h.Priority, Duration(h.PreemptIn))
	case h.Preemptible:
		add("preemptible", "it gives way to a priority above %d, if that makes enough room", h.Priority)
	}
	return list
}

// doubtStates returns the states that say why a hold may have outlived its job, and what to do.
func doubtStates(h api.Hold) (list []State) {
	add := func(word string, text Advice) { list = append(list, State{word, text}) }
	switch {
	case h.ReturnIn > 0:
		add("disconnected", Doubt(h))
	case h.Stranded:
		add("stranded", Doubt(h))
	case h.Doubt != nil:
		add(Name(h.Doubt.State), Doubt(h))
	case h.Standing == api.StandingUnconfirmed, h.Standing == api.StandingCutShort:
		add(h.Standing, Doubt(h))
	case h.Standing == api.StandingUnproven:
		add("", Doubt(h))
	}
	if h.Unsure != "" {
		add("unsure", unsure(h))
	}
	return list
}

// Warning makes the warning of a hold or a job safe to print, and marks it as the holder's own words.
func Warning(text string) string {
	return "its holder warns: " + transport.Printable(transport.FromUTF8(text))
}

// Words returns the words of a hold's states.
func Words(h api.Hold) (words []string) {
	for _, s := range States(h) {
		if s.Word != "" {
			words = append(words, s.Word)
		}
	}
	return words
}

// runsCommand reports whether the command of a hold may still run.
func runsCommand(h api.Hold) bool {
	return h.Suspended == nil && !h.Stranded && (h.KeptBy == "" || keptFor(h) == api.KeptForOutside)
}

func keptFor(h api.Hold) fact.Kept { return Facts(h).Kept }

// Facts returns the facts of a hold. The path is in the form of transport.ToUTF8.
func Facts(h api.Hold) fact.Facts {
	f := fact.Facts{Kept: fact.Kept(h.KeptFor), Pin: fact.Pin(h.PinKind)}
	if w := h.Writes; w != nil {
		f.Writes = fact.Writes{Kind: fact.WritesKind(w.Kind), Path: w.Path, Incomplete: w.Incomplete}
		for _, m := range w.Mounts {
			f.Writes.Mounts = append(f.Writes.Mounts, fact.Mount(m))
		}
	}
	return f
}

// places says where the user's own requests wait, or returns "".
func places(why api.Why, yours func(owner string) bool) string {
	var own []uint32
	for _, w := range why.Waiters {
		if yours(transport.FromUTF8(w.Owner)) && !w.Deferred {
			own = append(own, uint32(w.Place))
		}
	}
	switch {
	case len(own) == 0:
		return ""
	case len(own) == 1:
		return fmt.Sprintf("your place is %d of %d", own[0], why.Queue)
	case len(why.Waiters) < why.Queue:
		return fmt.Sprintf("your places include %s of %d", SlotRanges(own), why.Queue)
	}
	return fmt.Sprintf("your places are %s of %d", SlotRanges(own), why.Queue)
}
