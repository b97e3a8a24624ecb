package clientport

import (
	"time"

	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/conn/streams"
	"github.com/lockerd/lockerd/transport"
)

const (
	rollCallTime = time.Duration(schema.RollCallTime) * time.Millisecond

	// headStartPause is the time between two tries of a LOCK without "block" during a holder's head start.
	headStartPause = 500 * time.Millisecond

	// routineAfter is the least time from a grant or a renewal to a routine renewal. An earlier one comes from a
	// client that renews before it starts its job.
	routineAfter = 400 * time.Millisecond
)

// isRoutine reports whether a renewal of h may wait for those of other jobs. Only a hold with a failover time
// reports its pin, and the cluster must learn of a new pin at once. The session knows that time only from a LOCK.
func (h *sessionHold) isRoutine(pin schema.Pin, arrived time.Time) bool {
	hasFailover, newPin := pin.Turn != 0, pin.Pinned && !h.pinned
	age := arrived.Sub(h.renewed)
	pausesSoon := h.request.Failover > 0 && age >= h.request.Failover/2
	return hasFailover && !newPin && age >= routineAfter && !pausesSoon
}

// rollCall is a check whether a waiter can still be reached. A connection outlasts an outage of the
// network, and a silent holder must not lose its lock to a waiter that is just as silent.
type rollCall struct {
	began    time.Time
	answered bool // the client has shown a sign of life
	missed   bool // rollCallTime has passed, and the waiter has left the queue
}

// beginRollCall asks the waiting client for a sign of life. If the client knows no probes, its kernel
// answers instead.
func (s *session) beginRollCall(h *sessionHold) {
	if s.rollCall != nil {
		return
	}
	s.rollCall = &rollCall{began: time.Now()}
	if h.request.Probe {
		s.out = transport.AppendProbe(s.out)
	} else {
		s.probeUrgently()
	}
}

// endRollCall ends the roll call, if there is one. A connection with streams keeps its frequent
// probes, because the roll call of another stream may depend on them.
func (s *session) endRollCall() {
	_, carried := s.conn.(*streams.Stream)
	if s.rollCall != nil && !carried {
		s.probeAsUsual()
	}
	s.rollCall = nil
}

// isAbsent reports whether a roll call is waiting for a sign of life. It ends one that has got it.
func (s *session) isAbsent(h *sessionHold) bool {
	here := false
	for s.proto >= 2 && s.in.TakeHere() { // a late answer would hide a CANCEL behind it
		here = true
	}
	r := s.rollCall
	if r == nil {
		return false
	}
	r.answered = r.answered || here || !h.request.Probe && transport.Silence(s.conn) < time.Since(r.began)
	if r.answered && !s.node.Stopped(processOf(&h.request)) {
		s.endRollCall()
	}
	return s.rollCall != nil
}

// waitEndOrLook returns the read deadline of a waiting LOCK.
func (s *session) waitEndOrLook() time.Time {
	var look time.Time
	if r := s.rollCall; r == nil {
		look = s.nextLook
	} else if !r.missed {
		look = r.began.Add(rollCallTime)
	}
	if look.IsZero() || !s.waitEnd.IsZero() && s.waitEnd.Before(look) {
		return s.waitEnd
	}
	return look
}

// waitWhileAbsent takes a waiter that has missed its roll call out of the queue, and repeats its LOCK
// when it is back. It reports whether the session goes on.
func (s *session) waitWhileAbsent(h *sessionHold) bool {
	s.rollCall.missed, h.request.Returned = true, true
	s.passOver(h)
	if s.isPassive(h) {
		return s.waitWhileSilent(h)
	}
	return s.waitWhileStopped(h, func() bool { return s.isAbsent(h) })
}

// awaitHeadStart repeats a LOCK without "block" after a pause: see schema.ReasonHeadStart.
func (s *session) awaitHeadStart(h *sessionHold) bool {
	if s.proto >= 2 && h.request.Progress { // otherwise the try could reach its deadline
		s.out = transport.AppendAlive(s.out, headStartPause+newsSlack)
		err := s.flush()
		if err != nil {
			return false
		}
	}
	s.waiting = true
	defer func() { s.waiting = false }()
	return s.waitWhileStopped(h, func() bool { return time.Since(h.arrived) < headStartPause })
}

// standIn answers a RENEW that leaves the hold's notices with their connection.
func (s *session) standIn(q *transport.Request, c schema.Renew) bool {
	s.cfg.Holders.noteStandIn(s, c.Fence)
	res, err := s.node.Submit(s.ctx, c)
	switch {
	case err != nil:
		return s.refuse(fault(err))
	case res.Code == schema.NotHeld:
		s.reportUnknownHolder(q)
		s.tellCause(q)
		return s.refuse(notHeldFault(q, res))
	case res.Code == schema.Refused:
		return s.refuse(refusedFault(res))
	case res.Ending != nil:
		s.out = transport.AppendEnding(s.out, q.Fence, causeWord(res.Ending.Cause), res.Ending.By)
	}
	return s.answer(transport.Status{Owner: q.User, Locked: true, Locks: res.Locks, Fence: q.Fence})
}
