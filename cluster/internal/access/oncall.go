package access

// This file has the rights of on-call staff: what an operator may do, and how the break lists of the lock rules limit it.

import (
	"fmt"
	"slices"
	"strings"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/transport"
)

// Right is an action of an operator, with the locks that the caller must be allowed to break for it.
type Right struct {
	verb     string
	locks    []string
	isPrefix bool // locks has prefixes
}

// ToBreak is the right to break the holds of any user on these locks. For a caller's own holds, see [Control.MayBreak].
func ToBreak(locks ...string) Right { return Right{verb: "break", locks: locks} }

// ToDrain is the right to begin, await and end a drain. No rule limits it, because a drain stops no job, and
// leaves each lock available on other hosts.
func ToDrain() Right { return Right{verb: "drain or resume a host"} }

// ToPause is the right to begin, await and end a pause. A prefix needs the right for every name that it covers,
// even if no such lock is in use.
func ToPause(scope schema.Scope, name string) Right {
	if scope == schema.ScopeHost {
		return ToDrain()
	}
	return Right{verb: "pause or resume", locks: []string{name}, isPrefix: scope == schema.ScopePrefix}
}

// ToForget is the right to forget a host whose holds and waiters have these locks.
// Without the right to one of them, nothing is forgotten.
func ToForget(locks ...string) Right { return Right{verb: "forget a host that uses", locks: locks} }

// ToForgetAny is the right to forget hosts that the caller has not named, whatever locks they have.
func ToForgetAny() Right {
	return Right{verb: "forget unnamed hosts, which may use", locks: []string{""}, isPrefix: true}
}

// ToVacate is the right to move the jobs off a host whose holds have these locks.
func ToVacate(locks ...string) Right {
	return Right{verb: "move the jobs of a host that uses", locks: locks}
}

// ToReclaim is the right to end those of a drained host's holds whose failover time has passed. It covers all
// holds with a failover time, because that time may pass before the command takes effect.
func ToReclaim(holds []api.Hold) Right {
	holds = slices.DeleteFunc(slices.Clone(holds), func(h api.Hold) bool { return h.Failover == 0 })
	return Right{verb: "end the overdue holds of a host that uses", locks: LocksIn(api.Locks{Holds: holds})}
}

// ToDismiss is the right to dismiss the failures of any user. For a caller's own failures, see [Control.MayDismiss].
func ToDismiss(lock string, isPrefix bool) Right {
	return Right{verb: "dismiss the failures of", locks: []string{lock}, isPrefix: isPrefix}
}

// ToReportUse is the right to report how many slots of a pool are in use outside the cluster. Like a pause, a report can stop all grants.
func ToReportUse(pool string) Right { return Right{verb: "report the use of", locks: []string{pool}} }

// LocksIn returns the locks of all holds and waiters in a list.
func LocksIn(l api.Locks) (locks []string) {
	for _, h := range l.Holds {
		locks = append(locks, h.Locks...)
	}
	for _, w := range l.Waiters {
		locks = append(locks, w.Locks...)
	}
	return transport.ListFromUTF8(locks)
}

// Has reports whether the caller has a right. It logs no refusal, so a page can ask it for each button.
func (a *Control) Has(c Caller, r Right) bool { return a.objection(c, r) == "" }

// LimitsOperator reports whether any break list excludes the caller. If none does, a handler need not look up a host's locks.
func (a *Control) LimitsOperator(c Caller) bool { return a.rules.Load().against(c, "", true) != nil }

// Require returns a [Denied] unless the caller has a right.
func (a *Control) Require(c Caller, r Right) error {
	why := a.objection(c, r)
	if why == "" {
		return nil
	}
	return a.Refuse(c, Permission, strings.TrimSpace(r.verb+" "+transport.ExcerptList(r.locks)), "%s", why)
}

// objection says why the caller lacks a right, or returns "". It names no lock that is hidden from the caller.
func (a *Control) objection(c Caller, r Right) string {
	if !c.isOperator() {
		return "only administrators and operators can do this: use a token with the role operator"
	}
	rules := a.rules.Load()
	for _, lock := range r.locks {
		rule := rules.against(c, lock, r.isPrefix)
		if rule == nil {
			continue
		}
		if r.isPrefix {
			lock += "*"
		}
		if !a.Sees(c, []string{lock, rule.prefix}) {
			return fmt.Sprintf("a lock rule does not let %v %s a hidden lock: ask an administrator", c, r.verb)
		}
		return fmt.Sprintf("the break list of the lock rule for %q does not let %v %s %s: ask an administrator", rule.prefix, c, r.verb, transport.Excerpt(lock))
	}
	return ""
}

// against returns a rule that forbids the caller to break a lock, or one of the locks with a prefix, or else nil.
func (r *rules) against(c Caller, name string, isPrefix bool) *allowed {
	if !r.allow(c, breakLock, name) {
		return r.decides(breakLock, name)
	}
	for i, rule := range r[breakLock] {
		if isPrefix && strings.HasPrefix(rule.prefix, name) && !rule.admits(c) {
			return &r[breakLock][i]
		}
	}
	return nil
}
