package explain

import (
	"cmp"
	"strings"

	"github.com/lockerd/lockerd/cluster/api"
)

// ifSilent says what becomes of a hold if its host falls silent, and which option of lockersh changes that.
// The option is "" for a hold without a failover time or a lease.
func ifSilent(h api.Hold) (fate, option string) {
	pinned := func(reason string) string {
		return "the hold is " + Pin(h.PinnedBy) + ": " + reason + ", so the lock does not fail over"
	}
	program, _, _ := strings.Cut(h.PinnedBy, " (")
	isDockerClient := program == "docker" || program == "docker-compose"
	switch {
	case h.Pinned && isDockerClient:
		return pinned("no pause stops its containers"), "lockersh --docker would let it move, if the job calls docker without sudo, -H or --context"
	case h.Pinned && PathOfPin(h.PinnedBy) != "":
		return pinned("no pause stops pending writes"), "lockersh --accept-late-writes would let it move, at the risk of damaged files"
	case h.Pinned:
		return pinned("its job has a process that cannot be paused"),
			"if sudo has started that process, put sudo in front of lockersh; otherwise lockersh --lease would let the lock move, while that work may go on"
	case h.Failover > 0:
		return "the lock fails over if its host is silent for " + Duration(h.Failover), "--failover sets that time"
	case h.Lease > 0:
		return "the lock comes free if its host is silent for " + Duration(h.Lease), "--lease sets that time"
	}
	return "the hold has no failover time, so the lock stays held if its host falls silent", ""
}

// pinAdvice adds the ways to end a pinned hold to ifSilent.
func pinAdvice(h api.Hold) string {
	fate, option := ifSilent(h)
	text, switchOff := fate+"; "+option+"; if the host fails, ", "switch it off and have an administrator run "+ForgetCommand(h.Host)
	if h.RebootFrees {
		return text + "reboot it, or " + switchOff
	}
	check := "make sure that its work has ended"
	if PathOfPin(h.PinnedBy) != "" {
		check = "run sync there"
	}
	return text + switchOff + "; if only the job was killed, " + check + ", and then run " + BreakNowCommand(h)
}

// An Outlook is a hold as its own lockersh knows it.
type Outlook struct {
	Hold   api.Hold // with Failover, Lease, Pinned and PinnedBy
	Limit  int64    // of --hold, in milliseconds, or 0
	Risk   string   // the path for [LateWrites], or ""
	ToMove string   // the option that lets a lock move in this mode of lockersh
	ToPin  string   // the options that avoid the Risk

	Writes      bool // the job is known to write to a network file system
	Inner       bool // the hold is a part of an outer job's hold, and ends with it unless it is pinned
	Replaceable bool // a newer request ends the hold without an answer of its holder
}

// String says in one line what happens if the host falls silent.
func (o Outlook) String() string {
	fate, option := ifSilent(o.Hold)
	if o.Inner && !o.Hold.Pinned {
		fate, option = "if its host falls silent, this part moves or stays with the outer hold", "the options of the outer lockersh decide that"
	}
	if o.Replaceable {
		fate += "; a newer job with --replace ends it after --notice in any case"
	}
	if o.Limit > 0 {
		fate += "; --hold ends it after " + Duration(o.Limit) + " in any case"
		if option == "" {
			return fate
		}
	}
	if o.Risk != "" && !o.Hold.Pinned {
		return fate + "; " + LateWrites(Name(o.Risk)) + "; " + o.ToPin + " would keep the lock instead"
	}
	toMove := o.ToMove + " would let it move"
	if o.ToMove == "--hold" {
		toMove += " after a fixed time, even if the job still runs"
	}
	if o.Writes {
		toMove += ", at the risk of damaged files"
	}
	return fate + "; " + cmp.Or(option, toMove)
}
