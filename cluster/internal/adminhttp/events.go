package adminhttp

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/view"
)

const (
	maxWatches = 64   // event streams at a time
	watchAhead = 4096 // events that are buffered for a slow client

	// watchPulse is how often a stream carries an empty line, so that either
	// end can tell an idle stream from a dead connection.
	watchPulse = 10 * time.Second

	// watchWrite is the longest time that one write to a client may take.
	watchWrite = 10 * time.Second
)

// events answers GET /v1/events[?lock=NAME]. It streams all future events as this server's replica
// applies them, one JSON object per line. Every watchPulse it also writes an empty line. The last
// line of a stream that the server ends is {"error": ...}.
func (p *webPort) events(w http.ResponseWriter, r *http.Request) {
	who, ok := p.viewer(w, r)
	if !ok {
		return
	}
	lock := r.URL.Query().Get("lock")
	if err := p.hasEvents(r.Context()); err != nil {
		fail(w, http.StatusNotImplemented, err)
		return
	}
	if r.Method == http.MethodHead {
		w.Header().Set("Content-Type", "application/x-ndjson")
		return
	}
	select {
	case p.watches <- struct{}{}:
		defer func() { <-p.watches }()
	default:
		failNode(w, fmt.Errorf("this node already has %d event streams: try another node", maxWatches))
		return
	}
	ch, cancel := p.node.Subscribe(watchAhead)
	defer cancel()

	w.Header().Set("Content-Type", "application/x-ndjson")
	out := http.NewResponseController(w)
	enc := json.NewEncoder(w)
	// Send the headers at once: they tell the client that it gets every event from here on.
	if extendDeadline(out) != nil || out.Flush() != nil {
		return
	}
	pulse := time.NewTicker(watchPulse)
	defer pulse.Stop()
	for {
		select {
		case <-r.Context().Done():
			return
		case <-pulse.C:
			var err error
			if p.access.HidesLocks() { // the token may have expired, or may be revoked now
				who, err = p.identify(r)
			}
			if extendDeadline(out) != nil {
				return
			}
			if err != nil {
				_ = enc.Encode(api.Failure{Error: err.Error()})
				return
			}
			if _, err := w.Write([]byte("\n")); err != nil {
				return
			}
		case e, ok := <-ch:
			if extendDeadline(out) != nil {
				return
			}
			if !ok {
				_ = enc.Encode(api.Failure{Error: "events were lost: this client read too slowly, or the server got a snapshot, or it is stopping; connect again"})
				return
			}
			wanted := (lock == "" || view.HasLock(e.Locks, lock)) && p.access.Sees(who, e.Locks)
			if wanted && enc.Encode(view.Event(e)) != nil {
				return
			}
			// While more events are queued, skip the flush, so that one flush covers them all. But
			// ?lock or the lock rules may filter this stream. On a busy cluster, the unwanted events
			// could then keep the queue from ever becoming empty. So a filtered stream is flushed
			// after each event that is written to it.
			if len(ch) > 0 && (!wanted || lock == "" && !p.access.HidesLocks()) {
				continue
			}
		}
		if out.Flush() != nil {
			return
		}
	}
}

// extendDeadline gives the next write its own deadline. The server's WriteTimeout is for a
// whole response, and a stream takes longer.
func extendDeadline(out *http.ResponseController) error {
	return out.SetWriteDeadline(time.Now().Add(watchWrite))
}

// hasEvents returns an error if the node has no lock table, and so no events.
func (p *webPort) hasEvents(ctx context.Context) error {
	s, err := p.node.Report(ctx, false)
	if err != nil {
		return err
	}
	if s.Role == "agent" {
		return errors.New("an agent has no lock table, and so no events: ask a server")
	}
	return nil
}
