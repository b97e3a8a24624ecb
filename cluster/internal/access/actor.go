package access

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/host/account"
	"github.com/lockerd/lockerd/transport"
)

// UserOfActor returns USER for a name of the form USER@HOST. A user from a directory may have an @ too.
func UserOfActor(by string) string {
	if i := strings.LastIndexByte(by, '@'); i >= 0 {
		return by[:i]
	}
	return by
}

// NoteActor tells the history who has acted on the locks, if the caller has given another name as by.
func (a *Control) NoteActor(ctx context.Context, c Caller, action, by string, locks []string) {
	if c.User == "" || c.User == by || c.User == UserOfActor(by) || c.is(UserOf(by)) {
		return
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), noteWait) // the caller may have hung up
	defer cancel()
	for _, lock := range locks {
		n := schema.Note{Action: action, By: account.AsWord(c.User) + "@" + c.IP.String(), Lock: lock, Text: "as " + by}
		_, err := a.cluster.Submit(ctx, n.Shortened())
		if err != nil {
			a.log.Warn("the history may lack who has acted", "action", action, "who", c.String(), "error", err)
			return
		}
	}
}

// noteWait bounds NoteActor.
const noteWait = 5 * time.Second

// MayReportDeathOf is like Control.mayReportDeath. But where only "owner" limits breaks, a caller may report
// a process whose holds and waiters are all its own. onHost lists those of the process's host.
func (a *Control) MayReportDeathOf(ctx context.Context, c Caller, pid int32, onHost func() (api.Locks, error)) error {
	if a.cfg.Break != "owner" || a.HasRules() || !a.limitsBreaks(c) {
		return a.mayReportDeath(c)
	}
	l, err := onHost()
	if err != nil {
		return err
	}
	var owned []bool
	note := func(user, owner string, q HoldQuery) {
		isNamesake := c.owns(transport.FromUTF8(cmp.Or(user, UserOf(owner))), transport.FromUTF8(owner))
		owned = append(owned, isNamesake && (c.IsProven() || a.isStated(ctx, q)))
	}
	for _, h := range l.Holds {
		if h.PID == pid {
			note(h.User, h.Owner, HoldQuery{Fence: schema.Fence(h.Fence)})
		}
	}
	for _, w := range l.Waiters {
		if w.PID == pid {
			note(w.User, w.Owner, HoldQuery{Owner: w.Owner, Locks: w.Locks})
		}
	}
	if len(owned) == 0 || slices.Contains(owned, false) {
		return a.mayReportDeath(c)
	}
	return nil
}

// isStated reports whether the users of the holds and waiters that q finds are known to be only stated.
func (a *Control) isStated(ctx context.Context, q HoldQuery) bool {
	claims, err := a.cluster.Holds(ctx, q)
	return err == nil && !slices.ContainsFunc(claims, func(h Hold) bool { return h.Proven })
}
