package pending

import (
	"slices"

	"github.com/lockerd/lockerd/fsm/schema"
)

// maxReturning is how many returning waiters of a node are unanswered at a time. After a restart or an
// outage they all come at once, and new requests must not queue behind them.
const maxReturning = 64

// IsUrgent reports whether a command concerns the hold of a running job. Under overload it passes other commands, at
// its node and at the leader. That is safe because it names granted holds, which no command that it passes can make.
// Urgent commands keep their order among themselves, so a Renew still undoes an earlier HangUp or NoteGone.
func IsUrgent(command schema.Command) bool {
	switch c := command.(type) {
	case schema.Renew, schema.RenewHolds, schema.HangUp, schema.NoteGone, schema.Move, schema.Stay, schema.Output, schema.KeptBy, schema.NoteOutside, schema.NoteCheckpoint, schema.NoteWarning:
		return true
	case schema.Release:
		return c.Fence != 0
	}
	return false
}

// skipsBacklog reports whether a command passes the new requests that wait at its node. No such command depends on
// an unanswered request. At the leader, it keeps its place unless it is urgent.
func skipsBacklog(command schema.Command) bool {
	switch command.(type) {
	case schema.OrderOpen, schema.OrderReport, schema.OrderEnd: // jobs stay frozen meanwhile
		return true
	case schema.NodeReturned: // without it, this node's waiters can cause a failover too early
		return true
	}
	return IsUrgent(command)
}

// limit names what limits the number of unanswered calls of one kind.
type limit uint8

const (
	noLimit        limit = iota
	returningLimit       // maxReturning
	windowLimit          // Requests.window
)

// limit tells a waiter that asks again for its place from other requests. Such a waiter can pass other commands, and
// they can pass it. That is safe only for a request with a turn, by which the table recognizes a late copy.
func (c *Call) limit() limit {
	a, ok := c.Command.(schema.Acquire)
	switch {
	case !ok || c.Claim == nil || c.Claim.ended:
		return noLimit
	case a.Block && (a.Turn > 1 || a.Turn == 1 && c.repeated):
		return returningLimit
	}
	return windowLimit
}

// nextCall takes the command that gets the next number, or returns nil.
func (p *Requests) nextCall() *Call {
	if len(p.held) > 0 && p.returning < maxReturning {
		return shift(&p.held)
	}
	if len(p.backlog) > 0 && p.hasRoom(p.backlog[0].limit()) {
		return shift(&p.backlog)
	}
	for len(p.unnumbered) > 0 {
		c := shift(&p.unnumbered)
		switch l := c.limit(); {
		case l == returningLimit && !p.hasRoom(l):
			p.held = append(p.held, c)
		case l == returningLimit, skipsBacklog(c.Command), len(p.backlog) == 0 && p.hasRoom(l):
			return c
		default:
			p.backlog = append(p.backlog, c)
		}
	}
	return nil
}

func (p *Requests) hasRoom(l limit) bool {
	switch l {
	case returningLimit:
		return p.returning < maxReturning
	case windowLimit:
		return p.window.IsOpen()
	}
	return true
}

// count counts a call that has got its number against its limit, until uncount.
func (p *Requests) count(c *Call) {
	c.counted = c.limit()
	switch c.counted {
	case returningLimit:
		p.returning++
	case windowLimit:
		p.window.Sent()
	}
}

func (p *Requests) uncount(c *Call) {
	switch c.counted {
	case returningLimit:
		p.returning--
	case windowLimit:
		p.window.Answered()
	}
}

// unsent returns all calls without a number, in the order in which they are due.
func (p *Requests) unsent() []*Call { return slices.Concat(p.held, p.backlog, p.unnumbered) }

func shift(list *[]*Call) *Call {
	c := (*list)[0]
	(*list)[0] = nil
	*list = (*list)[1:]
	return c
}
