// Package agentfeed brings the events of a server's lock table to a watcher at an agent, which has no
// table.
//
// The agent subscribes at one server, and then asks for one batch of events after another. It asks only
// when its watcher has taken the last batch, so a slow watcher cannot fill the connection that also
// carries grants. No question is repeated, and the first failure ends the stream. So a stream has
// neither gaps nor duplicates.
package agentfeed

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/ledger"
	"github.com/lockerd/lockerd/cluster/internal/view"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/rules/share"
)

const (
	maxAdminStreams = 64   // at one server
	ahead           = 4096 // events that the server keeps for a stream
	maxBatch        = 200  // events

	pollTime  = 5 * time.Second  // the server answers after this time, even without events
	keepTime  = 30 * time.Second // the server drops a stream that gets no question for this long
	closeTime = time.Second
)

// Query asks for the next events of a stream. Without a stream, it opens one.
type Query struct {
	Stream string `json:"stream,omitempty"`
	Close  bool   `json:"close,omitempty"`

	User  string `json:"user,omitempty"`  // a new stream counts for this user's share
	Admin bool   `json:"admin,omitempty"` // it is for the admin socket, and so has room of its own
}

// Batch is the answer to a Query.
type Batch struct {
	Stream string      `json:"stream,omitempty"`
	Events []api.Event `json:"events,omitempty"`
}

var errLost = errors.New("events were lost")

// Source is the server's side.
type Source struct {
	subscribe     func(buffer int) (<-chan schema.Event, func())
	users, admins *ledger.Ledger

	mu      sync.Mutex
	streams map[string]*stream
}

type stream struct {
	events <-chan schema.Event
	cancel func()
	expiry *time.Timer
}

// NewSource returns a Source of the events that subscribe delivers. It counts its streams in users.
func NewSource(subscribe func(buffer int) (<-chan schema.Event, func()), users *ledger.Ledger) *Source {
	return &Source{subscribe: subscribe, users: users, admins: ledger.New(share.Streams, maxAdminStreams), streams: make(map[string]*stream)}
}

// Answer answers an agent's question.
func (s *Source) Answer(ctx context.Context, q Query) (b Batch, err error) {
	switch {
	case q.Close:
		s.drop(q.Stream)
		return b, nil
	case q.Stream == "":
		return s.open(q)
	}
	s.mu.Lock()
	st := s.streams[q.Stream]
	s.mu.Unlock()
	if st == nil {
		return b, errLost
	}
	st.expiry.Reset(keepTime)
	ctx, cancel := context.WithTimeout(ctx, pollTime)
	defer cancel()
	for len(b.Events) == 0 || len(b.Events) < maxBatch && len(st.events) > 0 {
		select {
		case e, ok := <-st.events:
			if !ok {
				return b, errLost
			}
			b.Events = append(b.Events, view.Event(e))
		case <-ctx.Done():
			return b, nil
		}
	}
	return b, nil
}

func (s *Source) open(q Query) (Batch, error) {
	room := s.users
	if q.Admin {
		room = s.admins
	}
	err := room.Take(q.User)
	if err != nil {
		return Batch{}, fmt.Errorf("at the leader, %w", err)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	id := rand.Text() // a restarted server must not know it
	events, cancel := s.subscribe(ahead)
	s.streams[id] = &stream{events, func() { cancel(); room.Return(q.User) }, time.AfterFunc(keepTime, func() { s.drop(id) })}
	return Batch{Stream: id}, nil
}

func (s *Source) drop(id string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if st := s.streams[id]; st != nil {
		delete(s.streams, id)
		st.expiry.Stop()
		st.cancel()
	}
}

// Follow is the agent's side. The function ask must always reach the same server. The context limits
// only the start. The channel has all events from the return of Follow on. It is closed when an event
// may be lost. The caller must call stop.
func Follow(ctx context.Context, ask func(context.Context, Query) (Batch, error)) (events <-chan api.Event, stop func(), err error) {
	opened, err := ask(ctx, Query{})
	if err != nil {
		return nil, nil, err
	}
	lasting := context.WithoutCancel(ctx)
	ctx, cancel := context.WithCancel(lasting)
	out := make(chan api.Event, maxBatch)
	go func() {
		defer close(out)
		for ctx.Err() == nil {
			b, err := ask(ctx, Query{Stream: opened.Stream})
			if err != nil {
				return
			}
			for _, e := range b.Events {
				out <- e
			}
		}
	}()
	return out, func() {
		cancel()
		for range out { // until the goroutine has ended
		}
		ctx, cancel := context.WithTimeout(lasting, closeTime)
		defer cancel()
		_, _ = ask(ctx, Query{Stream: opened.Stream, Close: true}) // otherwise the stream expires
	}, nil
}
