package explain

import (
	"fmt"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/transport"
)

// This file says who has stopped the grants of a lock or drained a host, and why.

// Pause describes a grant stop or a drain.
func Pause(v api.Pause) string {
	what := fmt.Sprintf("the %s %q", Name(v.Scope), transport.FromUTF8(v.Name))
	if v.Scope == api.ScopePrefix && v.Name == "" {
		what = "all locks"
	}
	return fmt.Sprintf("%s has stopped the grants for %s%s", Name(v.By), what, reasonOf(v))
}

// Drain describes the drain of the reader's own host.
func Drain(v api.Pause) string {
	return fmt.Sprintf("this host gets no locks, because %s drained it %s ago%s; an administrator ends that with lockctl resume --node %s",
		Name(v.By), Duration(v.Ago), reasonOf(v), Argument(transport.FromUTF8(v.Name)))
}

func reasonOf(v api.Pause) string {
	if v.Reason == "" {
		return ""
	}
	return " (" + Name(v.Reason) + ")"
}

func settling(p *api.Pauses) string {
	return "the cluster replaces a lost one or has gone back in time, and grants nothing for another " + Duration(p.SettleMS)
}

// GrantStop describes the first stop of all grants of a lock, or returns "". The drains of the waiters' hosts do not count.
func GrantStop(why api.Why) string {
	if why.Paused == nil {
		return ""
	}
	for _, v := range why.Paused.Pauses {
		if v.Scope != api.ScopeHost {
			return Pause(v) + ": see lockctl pauses"
		}
	}
	if why.Paused.SettleMS > 0 {
		return settling(why.Paused)
	}
	return ""
}
