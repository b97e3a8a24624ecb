package clientport

import (
	"cmp"
	"errors"
	"io"
	"net"
	"sync"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/pidwatch"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/transport"
)

// watchSession is a session after its first WATCH.
type watchSession struct {
	*session
	open map[*processWatch]struct{}

	reports sync.Mutex
	unsent  []*processWatch // the watches with a new report, each once
}

type processWatch struct {
	stop func()

	// watchSession.reports guards these. A slow client gets only the latest report.
	report  transport.ProcessReport
	refused bool
	unsent  bool
}

// watchProcesses serves a WATCH, and then the rest of the connection.
func (s *session) watchProcesses(first *transport.Request) bool {
	switch {
	case s.cfg.Watches == nil:
		return s.refuse(transport.Faultf(transport.WordUnsupported, "this node watches no processes"))
	case len(s.held) > 0:
		return s.refuse(transport.Faultf(transport.WordBadRequest, "WATCH needs a connection of its own"))
	}
	ws := &watchSession{session: s, open: make(map[*processWatch]struct{})}
	defer func() {
		for w := range ws.open {
			w.stop()
		}
	}()
	defer s.watchAccess(first)()
	for err := ws.take(first); ; {
		if lapse := s.cutShort.Load(); lapse != nil {
			err = lapse
		}
		if err != nil {
			s.endOnError(err)
			return false
		}
		s.waiting, s.waitEnd = len(ws.open) > 0, time.Time{}
		var q transport.Request
		q, err = s.in.Next()
		switch {
		case errors.Is(err, errWoken):
			goesOn := s.handleWake()
			if !goesOn {
				return false
			}
			err = ws.sendReports()
		case err == nil:
			err = ws.take(&q)
		}
	}
}

// take executes a request. An error ends the session.
func (s *watchSession) take(q *transport.Request) error {
	s.since = time.Now()
	switch {
	case q.Verb == transport.VerbPing && s.cfg.Reachable != nil && !s.cfg.Reachable():
		return transport.Faultf(transport.WordNoLeader, "node %s has no connection to a leader", s.node.Name())
	case q.Verb == transport.VerbPing:
		s.out = transport.AppendPong(s.out)
		return s.flush()
	case q.Verb == transport.VerbEOF:
		return cmp.Or(s.flush(), io.EOF)
	case q.Verb != transport.VerbWatch:
		return transport.Faultf(transport.WordBadRequest, "only WATCH, PING and EOF can follow a WATCH")
	case q.Fault != nil:
		return q.Fault
	case len(s.open) >= transport.MaxWatches:
		return transport.Faultf(transport.WordTooMany, "a connection can watch at most %d processes", transport.MaxWatches)
	}
	w := &processWatch{report: transport.ProcessReport{Watched: *q.Watched}}
	s.open[w] = struct{}{}
	watched := *q.Watched
	watched.User = s.shareUser(q)
	w.stop = s.cfg.Watches.Watch(watched, func(r pidwatch.Report) { s.heard(w, r) })
	return nil
}

// heard notes a report, and wakes the session.
func (s *watchSession) heard(w *processWatch, r pidwatch.Report) {
	s.reports.Lock()
	defer s.reports.Unlock()
	w.report.State, w.report.Reason, w.refused = r.State, r.Reason, r.Retry
	if r.Birth != "" {
		w.report.Birth = r.Birth
	}
	if len(s.unsent) == 0 {
		s.notify(&sessionHold{}, schema.Event{})
	}
	if !w.unsent {
		w.unsent, s.unsent = true, append(s.unsent, w)
	}
}

func (s *watchSession) sendReports() error {
	s.reports.Lock()
	list := s.unsent
	s.unsent = nil
	s.reports.Unlock()
	for _, w := range list {
		s.reports.Lock()
		report, refused := w.report, w.refused
		w.unsent = false
		s.reports.Unlock()
		if refused {
			return transport.Faultf(transport.WordTooMany, "%s", report.Reason)
		}
		if report.State == transport.ProcessEnded {
			w.stop()
			delete(s.open, w)
			s.since = time.Now()
		}
		s.out = report.Append(s.out)
		written := s.flushIfFull()
		if !written {
			return net.ErrClosed
		}
	}
	return nil
}
