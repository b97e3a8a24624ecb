package clientport

import (
	"github.com/lockerd/lockerd/cluster/internal/access"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/transport"
)

// caller returns who has sent a request.
func (s *session) caller(q *transport.Request) access.Caller {
	if s.client == nil {
		s.client = new(s.cfg.Access.ClientOf(s.conn))
	}
	return s.client.Claiming(access.UserOf(q.User)).Stating(q.Login)
}

// checkPlaintext returns an error if this client needs TLS and does not use it. The line "proto 2"
// is let through: the next request then gets the error in protocol 2, which the client expects.
func (s *session) checkPlaintext(q *transport.Request) error {
	if !s.cfg.Access.LimitsPlaintext() || q.Verb == transport.VerbProto {
		return nil
	}
	return s.cfg.Access.MayConnect(s.caller(q), "use the client port")
}

// checkRules applies the lock rules to a request before it is executed. It returns nil if the
// request may go on. The verbs that list or break locks apply the rules themselves.
func (s *session) checkRules(q *transport.Request) *transport.Fault {
	var err error
	switch q.Verb {
	case transport.VerbLock:
		if err = s.cfg.Access.MayTake(s.caller(q), q.Locks); err == nil && q.Ticket.Fence != 0 {
			err = s.checkTicket(q)
		}
	case transport.VerbReserve, transport.VerbUnreserve, transport.VerbExtend:
		err = s.checkTicket(q)
	case transport.VerbOutput, transport.VerbFail:
		err = s.cfg.Access.MayTake(s.caller(q), q.Locks)
	case transport.VerbStatus, transport.VerbWhy:
		err = s.cfg.Access.MayAsk(s.caller(q), q.Locks)
	case transport.VerbUnlock, transport.VerbRenew, transport.VerbAnchor, transport.VerbMove, transport.VerbKeptBy:
		err = s.checkHold(q)
	}
	if err != nil {
		return fault(err)
	}
	return nil
}

// checkHold returns an error if the client may not release, change or anchor the hold that it
// names. A hold that this connection already has stays usable, even if the rules have changed.
func (s *session) checkHold(q *transport.Request) error {
	if s.held[schema.Fence(q.Fence)] != nil {
		return nil
	}
	if err := s.cfg.Access.MayTake(s.caller(q), q.Locks); err != nil {
		return err
	}
	if q.Fence == 0 {
		return s.cfg.Access.MayRelease(s.ctx, s.caller(q), q.User, q.Locks)
	}
	exists, err := s.cfg.Access.MayUse(s.ctx, s.caller(q), schema.Fence(q.Fence))
	if err != nil || exists {
		return err
	}
	return s.checkMissingHold(q)
}

// checkOwner keeps a client from releasing or changing a hold under the name of an owner whose user was proven.
func (s *session) checkOwner(q *transport.Request) *transport.Fault {
	if !s.needsOwnerCheck(q) {
		return nil
	}
	r := access.OwnerRequest{Owner: q.User, Locks: q.Locks, ID: q.ID, Seal: sealOf(q.Secret)}
	if q.Verb != transport.VerbLock {
		r.Fence = schema.Fence(q.Fence)
	}
	if r.Fence == 0 && (r.Owner == "" || len(r.Locks) == 0) { // it names no hold
		return nil
	}
	exists, err := s.cfg.Access.MayActAsOwner(s.ctx, s.caller(q), r)
	if err != nil && onlyKeepsLock(q) {
		q.Warning, q.Processes, q.WarningKind = 1, "", "" // the lowest turn replaces no warning
		return nil
	}
	matchesOnlyItsID := q.Verb == transport.VerbUnlock && q.ID != [16]byte{}
	mayFollowHold := q.Verb == transport.VerbOutput // the history checks it: see schema.Output
	if err == nil && !exists && r.Fence != 0 && !matchesOnlyItsID && !mayFollowHold {
		err = s.checkMissingHold(q)
	}
	if err != nil {
		return fault(err)
	}
	return nil
}

// needsOwnerCheck spares the usual requests a read: a LOCK with a random id, and those for this connection's holds.
func (s *session) needsOwnerCheck(q *transport.Request) bool {
	switch q.Verb {
	case transport.VerbLock:
		return s.cfg.Access.ChecksOwners(s.caller(q)) && (q.ID == [16]byte{} || hasPublicID(q))
	case transport.VerbUnlock, transport.VerbRenew, transport.VerbMove, transport.VerbOutput:
		return s.held[schema.Fence(q.Fence)] == nil && s.cfg.Access.ChecksOwners(s.caller(q))
	case transport.VerbKeptBy:
		namesContainers := q.Outside != 0 && onlyKeepsLock(q)
		return !namesContainers && s.cfg.Access.ChecksOwners(s.caller(q))
	}
	return false
}

// onlyKeepsLock reports whether a request says that a job has containers or writes. Such a note is never refused,
// because the job goes on without it, and its lock could then move too early.
func onlyKeepsLock(q *transport.Request) bool {
	switch {
	case q.Verb != transport.VerbKeptBy, q.Synced != nil:
		return false
	case q.Outside != 0:
		return q.Processes != ""
	}
	return q.Stated().Writes.Kind != ""
}

func hasPublicID(q *transport.Request) bool {
	return q.ID != [16]byte{} && access.HasPublicID(q.ID, processOf(q), q.Locks)
}

// checkMissingHold returns the error for a request whose fence no hold has, or nil if the request may go on.
func (s *session) checkMissingHold(q *transport.Request) error {
	if q.Verb == transport.VerbUnlock && q.Exit.Known {
		// The hold may have ended with its process just before this UNLOCK arrived. The table
		// still needs the exit status that the request carries, so let the request through.
		// That is safe: a fence is granted only once, so the request cannot end a later hold.
		if cause, _ := s.node.Ended(s.ctx, schema.Fence(q.Fence)); cause == schema.CauseProcessGone {
			return nil
		}
	}
	if q.Verb == transport.VerbRenew {
		s.reportUnknownHolder(q)
	}
	s.tellCause(q)
	return notHeldFault(q, schema.Result{})
}

// visibleTable returns the holds and waiters that the client may list.
func (s *session) visibleTable(q *transport.Request) (schema.Table, error) {
	t, err := s.node.Table(s.ctx, false)
	return s.cfg.Access.Visibility(s.caller(q)).Visible(t), err
}

// cycle returns the description of a deadlock. If the deadlock involves locks that the client may
// not see, cycle returns a text that names no locks.
func (s *session) cycle(q *transport.Request, text string, locks []string) string {
	if s.cfg.Access.HidesLocks() && !s.cfg.Access.MayLearn(s.caller(q), locks) {
		return "the request closes a cycle with locks that the lock rules hide"
	}
	return text
}

// lateCycle is cycle for an EventDeadlock.
func (s *session) lateCycle(n notice) string {
	if c := n.event.Cycle; c != nil {
		return s.cycle(&n.hold.request, c.Text, c.Locks)
	}
	return "the request waits in a cycle, which lockctl why shows" // the node has missed the table's event
}
