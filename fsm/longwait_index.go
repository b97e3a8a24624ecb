package fsm

import (
	"slices"
	"strings"

	"github.com/lockerd/lockerd/fsm/schema"
)

// waitGroups has one seat of each waiter, by ticket. While the oldest waiter of a group moves up, the turn of the others has not come.
// The health checks therefore look at one waiter of each group, however long the queues are. No grant depends on it.
type waitGroups struct {
	plain    rankTree // the waiters that take no slots
	backlogs map[backlogKey]*backlog
}

// backlog has the waiters that take slots of the same pools, under the same parent. With fair shares or a cap, users pass
// each other, so each user has a backlog.
type backlog struct {
	key   backlogKey
	seats rankTree

	// movedUp is the time of the latest grant to its oldest waiter, whose hold may have ended since. No snapshot has it, so a
	// restored table knows only of the grants to its present holders.
	movedUp schema.Millis
}

type backlogKey struct {
	user, pools string
	parent      schema.Fence
}

func (g *waitGroups) add(c *claim, stored schema.Pools) {
	if a := &c.wait.Request; a.ShownMode() == schema.Slots {
		c.backlog = g.backlogFor(a, stored)
	}
	g.of(c).count(schema.Rank{Ticket: c.wait.Ticket}, &c.seats()[0], 1)
}

func (g *waitGroups) remove(c *claim) {
	g.of(c).count(schema.Rank{Ticket: c.wait.Ticket}, nil, -1)
	if c.backlog != nil && c.backlog.seats.n == 0 {
		delete(g.backlogs, c.backlog.key)
	}
}

// noteGrant is called before a granted waiter is removed. b may be nil.
func (b *backlog) noteGrant(c *claim, now schema.Millis) {
	if b != nil && b.seats.first().claim == c {
		b.movedUp = now
	}
}

// regroup follows a change of Pools.TellsUsersApart.
func (g *waitGroups) regroup(l *lock, stored schema.Pools) {
	for _, c := range l.waiters() {
		g.remove(c)
		g.add(c, stored)
	}
}

func (g *waitGroups) of(c *claim) *rankTree {
	if c.backlog == nil {
		return &g.plain
	}
	return &c.backlog.seats
}

// poolsOf joins the sorted names of the locks of which a request for slots takes some.
func poolsOf(a *schema.Acquire) string {
	if len(a.Locks) == 1 {
		return a.Locks[0]
	}
	pools := make([]string, 0, len(a.Locks))
	for i, name := range a.Locks {
		if a.Mode == schema.Slots || a.Amounts[i].Take != 0 {
			pools = append(pools, name)
		}
	}
	slices.Sort(pools)
	return strings.Join(pools, "\n")
}

// backlogFor finds or makes the backlog of a request.
func (g *waitGroups) backlogFor(a *schema.Acquire, stored schema.Pools) *backlog {
	if g.backlogs == nil {
		g.backlogs = make(map[backlogKey]*backlog)
	}
	key := backlogKey{pools: poolsOf(a), parent: a.Parent()}
	if slices.ContainsFunc(a.Locks, stored.TellsUsersApart) {
		key.user = a.UserName()
	}
	b := g.backlogs[key]
	if b == nil {
		b = &backlog{key: key}
		g.backlogs[key] = b
	}
	return b
}

// each yields the groups that have a waiter, in no order.
func (g *waitGroups) each(yield func(*rankTree) bool) {
	more := g.plain.n == 0 || yield(&g.plain)
	for _, b := range g.backlogs {
		more = more && yield(&b.seats)
	}
}

// first returns the seat with the lowest ticket, or nil.
func (g *waitGroups) first() (oldest *seat) {
	for group := range g.each {
		if s := group.first(); oldest == nil || s.claim.wait.Ticket < oldest.claim.wait.Ticket {
			oldest = s
		}
	}
	return oldest
}
