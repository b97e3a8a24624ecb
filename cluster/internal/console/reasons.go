package console

import (
	"context"
	"fmt"
	"slices"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/view"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/settings/explain"
	"github.com/lockerd/lockerd/transport"
)

// This file says why the waiters on a page wait, in the words of lockctl.

// addReasons gives each waiter on a page its reason. It reads only these waiters.
func (c *Console) addReasons(ctx context.Context, p *page) {
	if len(p.waiters) == 0 {
		return
	}
	shown := p.table
	shown.Holds, shown.Waits = nil, nil
	for _, r := range p.waiters {
		shown.Waits = append(shown.Waits, r.wait)
	}
	shown.Away = p.part(nil, slices.Clone(shown.Waits)).Away
	list := view.Locks(shown, "").Waiters
	view.AddDelays(list, func(f func(*fsm.View)) {
		// The read of the page's table has brought this copy up to date.
		err := c.node.ViewTable(ctx, true, func(m *fsm.View, _ schema.Millis) { f(m) })
		if err != nil {
			p.noteOnce("Cannot find out why the jobs wait: " + err.Error() + ".")
		}
	}, p.visibility.Sees)
	for i, r := range p.waiters {
		r.Note = explain.WaitReason(list[i])
	}
}

// queueReasons says which rules hold back the queue of a lock. Each sentence comes once, however many waiters it concerns.
func (p *page) queueReasons(waits []*schema.Wait, why api.Why) []string {
	why = onlyAbout(waits, why)
	view.HideDeadlock(why, p.visibility.Sees)
	asInRows := func(owner *string) {
		raw := transport.FromUTF8(*owner)
		w := waits[slices.IndexFunc(waits, func(w *schema.Wait) bool { return w.Request.Owner == raw })]
		*owner = transport.ToUTF8(rowName(w.Request.UserName(), w.Request.Process))
	}
	for i := range why.Rooms {
		asInRows(&why.Rooms[i].Owner)
	}
	for i := range why.Kept {
		asInRows(&why.Kept[i].Owner)
	}
	reasons := explain.IdleLines(why)
	isDeferred := func(w api.Waiter) bool { return explain.WaitsForTurn(why, w) }
	if slices.ContainsFunc(why.Waiters, isDeferred) {
		reasons = append(reasons, "a deferred job is not in the line of its fair pool yet, so later jobs can pass it")
	}
	return reasons
}

// rowName names a holder or a waiter in a sentence as its row does. The result is not printable yet.
func rowName(user string, p schema.Process) string {
	if p.Host != "" {
		user += " on " + p.Host
	}
	if p.PID != 0 {
		user += fmt.Sprint(" pid ", p.PID)
	}
	return user
}
