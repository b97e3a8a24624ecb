package clientport

import (
	"errors"
	"io"
	"net"
	"sync"
	"time"

	"github.com/lockerd/lockerd/internal/conn/tie"
	"github.com/lockerd/lockerd/transport"
)

// maxClosed is how many closes of ties a node remembers. The leader usually asks within a second.
const maxClosed = 1 << 16

// Ties knows what this node has seen of ties. The zero value is ready for use, by any goroutine.
type Ties struct {
	mu      sync.Mutex
	records map[tie.Key]tieRecord
	closes  []tie.Key                       // oldest first
	rounds  map[tie.Key]map[net.Conn]uint32 // the open ties, each with its round
}

// tieRecord describes the ties with one key.
type tieRecord struct {
	open     [tie.Whole + 1]int32 // how many, by their cover
	closed   tie.Cover
	closedAt time.Time
	grace    time.Duration
}

// Observations returns what is known of some keys, and leaves out the unknown ones.
func (ts *Ties) Observations(keys []tie.Key) map[tie.Key]tie.Observation {
	ts.mu.Lock()
	defer ts.mu.Unlock()
	observations := make(map[tie.Key]tie.Observation)
	for _, key := range keys {
		r, known := ts.records[key]
		if !known {
			continue
		}
		s := tie.Observation{Closed: r.closed}
		for cover, n := range r.open {
			if n > 0 {
				s.Open = tie.Cover(cover)
			}
		}
		if r.closed != tie.None {
			s.ClosedAgo, s.Grace = time.Since(r.closedAt), r.grace
		}
		observations[key] = s
	}
	return observations
}

// change edits the record of a key. The caller holds ts.mu.
func (ts *Ties) change(key tie.Key, edit func(*tieRecord)) {
	r := ts.records[key]
	edit(&r)
	switch {
	case r.closed == tie.None && r.open == tieRecord{}.open:
		delete(ts.records, key)
	case ts.records == nil:
		ts.records = map[tie.Key]tieRecord{key: r}
	default:
		ts.records[key] = r
	}
}

// note records that a tie has opened, or has changed its cover. So the program lives, and earlier closes are void.
func (ts *Ties) note(key tie.Key, from, to tie.Cover) {
	ts.mu.Lock()
	defer ts.mu.Unlock()
	ts.change(key, func(r *tieRecord) {
		if from != tie.None {
			r.open[from]--
		}
		r.open[to]++
		r.closed = tie.None
	})
}

// noteEnd records the end of a tie. Only an orderly close leaves a trace.
func (ts *Ties) noteEnd(key tie.Key, cover tie.Cover, orderly bool, grace time.Duration) {
	ts.mu.Lock()
	defer ts.mu.Unlock()
	ts.change(key, func(r *tieRecord) {
		r.open[cover]--
		if orderly {
			r.closed, r.closedAt, r.grace = max(r.closed, cover), time.Now(), grace
		}
	})
	if orderly {
		ts.closes = append(ts.closes, key)
	}
	if len(ts.closes) > maxClosed {
		ts.change(ts.closes[0], func(r *tieRecord) { r.closed = tie.None })
		ts.closes = ts.closes[1:]
	}
}

// track records the round of an open tie, until the caller calls the result.
func (ts *Ties) track(key tie.Key, conn net.Conn, round uint32) (untrack func()) {
	ts.mu.Lock()
	defer ts.mu.Unlock()
	if ts.rounds == nil {
		ts.rounds = make(map[tie.Key]map[net.Conn]uint32)
	}
	if ts.rounds[key] == nil {
		ts.rounds[key] = make(map[net.Conn]uint32)
	}
	ts.rounds[key][conn] = round
	return func() {
		ts.mu.Lock()
		defer ts.mu.Unlock()
		delete(ts.rounds[key], conn)
		if len(ts.rounds[key]) == 0 {
			delete(ts.rounds, key)
		}
	}
}

// covers reports whether this node has accepted a tie for a request, and still has it. A nil Ties has none.
func (ts *Ties) covers(id [16]byte) bool {
	if ts == nil {
		return false
	}
	ts.mu.Lock()
	defer ts.mu.Unlock()
	return ts.rounds[tie.KeyOf(id)] != nil
}

// resetEarlier ends the ties that a tie of this round has replaced. The program resets them too, but that
// reset may not get through, and an open tie would keep its locks after its end.
func (ts *Ties) resetEarlier(key tie.Key, round uint32) {
	var earlier []net.Conn
	ts.mu.Lock()
	for conn, r := range ts.rounds[key] {
		if r < round {
			earlier = append(earlier, conn)
		}
	}
	ts.mu.Unlock()
	for _, conn := range earlier {
		abort(conn)
	}
}

// answerTie decides whether this connection can be a tie.
func (s *session) answerTie(q *transport.Request) tie.Answer {
	switch {
	case len(s.node.Watchers(s.ctx, processOf(q))) > 0:
		return tie.Watched
	case s.cfg.Ties == nil || s.cfg.HangupGrace <= 0:
		return tie.Off
	case s.admit == nil || !tie.IsDirect(s.conn, q.Tie): // a stream has no close of its own
		return tie.Indirect
	}
	noRoom := s.joinShare(q)
	if noRoom != nil {
		return tie.Full
	}
	return tie.Accepted
}

// keepTie answers the setting "tie". It returns when the session is over.
func (s *session) keepTie(q *transport.Request) {
	secret, valid := tie.ParseSecret(q.TieSecret)
	if !valid || len(s.held) > 0 || !s.in.Empty() {
		s.sendFinalError(transport.Faultf(transport.WordBadRequest, "tie needs 32 random hexadecimal digits, and a connection of its own"))
		return
	}
	answer := s.answerTie(q)
	s.out = append(append(s.out, answer...), '\n')
	if answer != tie.Accepted {
		s.closeGracefully()
		return
	}
	key, cover := secret.Key(), tie.Partial
	untrack := s.cfg.Ties.track(key, s.conn, q.TieRound) // before the answer, so that a request or a later round finds this tie
	defer untrack()
	s.cfg.Ties.note(key, tie.None, cover) // after the answer, this could void the close of a later tie
	if s.flush() != nil {
		s.cfg.Ties.noteEnd(key, cover, false, 0)
		return
	}
	s.out = nil
	s.in.Release()
	s.mu.Lock()
	if !s.stopping { // stop ends the read by a deadline
		_ = s.conn.SetReadDeadline(time.Time{}) // if it fails, the connection has ended
	}
	s.mu.Unlock()
	s.cfg.Holders.noteTie(s, q, true)
	defer s.cfg.Holders.noteTie(s, q, false)
	if q.TieReplaces {
		s.cfg.Ties.resetEarlier(key, q.TieRound)
	}
	err := tie.Follow(s.conn, func(now tie.Cover) {
		s.cfg.Ties.note(key, cover, now)
		cover = now
		if now == tie.Whole && q.TieRound > 0 {
			s.cfg.Ties.resetEarlier(key, q.TieRound)
		}
	})
	_, simulated := transport.Find[tie.Simulated](s.conn)
	s.cfg.Ties.noteEnd(key, cover, errors.Is(err, io.EOF) && (simulated || closedByClient(s.conn)), s.cfg.HangupGrace)
}
