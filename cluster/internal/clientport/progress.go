package clientport

import (
	"sync"
	"time"

	"github.com/lockerd/lockerd/transport"
)

// progressPlace gives a LOCK without an answer the rhythm of news that a waiter has at this place: every four seconds.
const progressPlace = 16

// reportProgress tells the client of a slow LOCK that the cluster works, until stop is called. Otherwise the client
// would repeat its request elsewhere, and add to the load that delays it. The session must write nothing meanwhile.
func (s *session) reportProgress(q *transport.Request) (stop func()) {
	d := s.cfg.news
	if d == nil || s.proto < 2 || !q.Progress {
		return func() {}
	}
	told, over, now := make(chan struct{}, 1), make(chan struct{}), time.Now()
	// All such subscribers have the same concern, so their read stays small.
	v := &subscriber{request: &transport.Request{Locks: []string{""}}, place: progressPlace, since: now, told: now, pause: newsTick}
	v.wake = func() {
		select {
		case told <- struct{}{}:
		default:
		}
	}
	d.mu.Lock()
	d.add(v)
	d.mu.Unlock()
	var writer sync.WaitGroup
	writer.Go(func() {
		for {
			select {
			case <-over:
				return
			case <-told:
				s.writeAside(s.takeNews(nil, v))
			}
		}
	})
	return func() {
		s.unsubscribe(v)
		close(over)
		writer.Wait()
	}
}

// writeAside writes without the session's buffer. After an error, a line may be incomplete, so the connection ends.
func (s *session) writeAside(lines []byte) {
	if len(lines) == 0 {
		return
	}
	s.conn.SetWriteDeadline(time.Now().Add(s.cfg.WriteTimeout))
	_, err := s.conn.Write(lines)
	if err != nil {
		s.conn.Close()
	}
}
