package clientport

import (
	"errors"
	"time"

	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/transport"
)

// A waiter has maxProbe to answer a probe. It has less if the grant could expire meanwhile, because
// an expired grant counts as a run. It has minProbe if the server stops.
const (
	maxProbe = 2 * time.Second
	minProbe = 250 * time.Millisecond
)

func probeTime(q *transport.Request) time.Duration {
	d := maxProbe
	for _, limit := range [...]time.Duration{q.Lease, q.Timeout} {
		if limit > 0 {
			d = min(d, limit/2)
		}
	}
	return max(d, minProbe)
}

// errNoSign means that a waiter has not answered its probe in time.
var errNoSign = errors.New("the client gives no sign of life")

// probe reports a grant once the waiter has shown that it runs. Until then the client knows nothing
// of the grant, so it is safe to take the grant back. If the client knows no probes, its kernel answers
// a roll call instead. probe reports whether the session goes on.
func (s *session) probe(h *sessionHold, grant schema.Event) bool {
	if h.request.Probe {
		s.out = transport.AppendProbe(s.out)
	} else {
		s.beginRollCall(h)
	}
	var f *transport.Fault
	err := s.awaitHere(h)
	switch {
	case err == nil:
		return s.answerGranted(h, grant.Fence, grant.Locks, grant.Slots, grant.Takes, true)
	case errors.Is(err, errNoSign) && !h.request.Probe:
		return s.waitWhileAbsent(h)
	case errors.Is(err, errNoSign):
		s.passOver(h)
		return s.waitWhileStopped(h, func() bool { return !s.in.TakeHere() })
	case errors.As(err, &f):
		s.endRollCall()
		s.endWait(h, f)
		return s.refuseGrant(h, f)
	}
	s.dropGrant(h, err)
	return false
}

// awaitHere waits for the answer to a probe. Its error is errNoSign, that of the connection, or the answer to the LOCK.
func (s *session) awaitHere(h *sessionHold) error {
	end, stopping := s.waitEnd, false
	defer func() {
		if s.waitEnd = end; stopping {
			s.stop(s.otherServers) // the client is told after the probe
		}
	}()
	began := time.Now()
	limit := began.Add(probeTime(&h.request))
	for {
		notices := s.takeNotices()
		for _, n := range notices {
			s.tellLost(n)
		}
		if f := endedFault(h, notices); f != nil {
			return f
		}
		if s.mustStop() {
			stopping, limit = true, time.Now().Add(minProbe)
		}
		switch {
		case h.request.Probe && s.in.TakeHere(), !h.request.Probe && !s.isAbsent(h):
			return nil
		case s.proto >= 2 && s.in.TakeCancel():
			return s.cancelAnswer()
		case !time.Now().Before(limit):
			return errNoSign
		}
		s.waitEnd = limit
		if !h.request.Probe { // the answer to a keepalive probe ends no read
			s.waitEnd = time.Now().Add(min(time.Millisecond+time.Since(began)/4, time.Until(limit)))
		}
		if err := s.in.Fill(); err != nil && !errors.Is(err, errWoken) {
			return err
		}
	}
}

// stoppedEvery is the time between two checks whether a stopped waiter runs again.
const stoppedEvery = 100 * time.Millisecond

// waitWhileStopped waits until a stopped process runs again, and then repeats the LOCK. The caller
// has cancelled the grant, because a stopped process (for example after Ctrl-Z) cannot use it, and
// would block all other waiters.
func (s *session) waitWhileStopped(h *sessionHold, stopped func() bool) bool {
	return s.waitOutsideQueue(h, func() (time.Duration, *transport.Fault) {
		if stopped() {
			return stoppedEvery, nil
		}
		return 0, nil
	})
}

// waitOutsideQueue repeats a withdrawn LOCK when look no longer returns a pause. An error of look ends the session.
func (s *session) waitOutsideQueue(h *sessionHold, look func() (pause time.Duration, giveUp *transport.Fault)) bool {
	q, end := h.request, s.waitEnd
	s.nextLook = time.Time{}
	for {
		pause, giveUp := look()
		if giveUp != nil {
			s.sendFinalError(giveUp)
			return false
		}
		if pause <= 0 {
			break
		}
		if !end.IsZero() && time.Now().After(end) {
			return s.refuseWithdrawn(h, waitTimeout(h))
		}
		s.waitEnd = time.Now().Add(pause)
		err := s.in.Fill()
		for _, n := range s.takeNotices() {
			s.tellLost(n)
		}
		switch {
		case s.mustStop():
			s.sendMoved()
			s.closeGracefully()
			return false
		case s.proto >= 2 && s.in.TakeCancel():
			return s.refuseWithdrawn(h, s.cancelAnswer())
		case err != nil && !errors.Is(err, errWoken):
			s.noteLost(h)
			return false
		}
	}
	if lapse := s.checkAccess(&q); lapse != nil {
		return s.refuse(lapse)
	}
	growOlder(&q, time.Since(h.arrived))
	q.Returned = true // it has lost its place, so a full share must not refuse it
	return s.lockUntil(&q, end)
}
