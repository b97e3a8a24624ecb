package console

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"sync"
	"time"

	"github.com/lockerd/lockerd/internal/rules/ctxtime"
)

const (
	// eventRest is how long the recorder is unsubscribed after an event. So a busy table pays for only a
	// few events a second.
	eventRest = 50 * time.Millisecond

	sampleEvery = 10 * time.Second

	maxStreams  = 64
	streamRest  = 250 * time.Millisecond // the least time between two lines of a stream
	streamPulse = 10 * time.Second       // an idle stream gets an empty line, to detect a dead connection
	streamWrite = 10 * time.Second       // the longest time for one write
)

// Attach starts the recorder: the goroutine that follows the table's events, for the
// charts and live updates. Closing the server s ends the recorder, and waits for it. The recorder
// also ends when the node stops. Call Attach when the server's fields are final, for example in its
// BaseContext. Further calls do nothing.
func (c *Console) Attach(s *http.Server) {
	c.attached.Do(func() {
		ctx, cancel := context.WithCancel(context.Background())
		t := task{run: func() { c.record(ctx, c.node.Done()) }, stop: cancel}
		go func() { _ = s.Serve(t) }() // the error only says that the task has ended
	})
}

// task is a listener whose Accept runs a function. It ties a goroutine to the lifetime of an
// http.Server. Server.Close calls no hooks, but it closes its listeners and waits for their Accept
// to return.
type task struct{ run, stop func() }

func (t task) Accept() (net.Conn, error) { t.run(); return nil, http.ErrServerClosed }
func (t task) Close() error              { t.stop(); return nil }
func (t task) Addr() net.Addr            { return &net.IPAddr{} }

// record keeps the totals, and notifies the streams when the table changes. On an
// agent it returns at once.
func (c *Console) record(ctx context.Context, stopped <-chan struct{}) {
	if !c.sample(ctx) {
		return
	}
	events, cancel := c.node.Subscribe(1)
	defer func() { cancel() }()
	c.changes.start()
	defer c.changes.stop()
	samples := time.NewTicker(sampleEvery)
	defer samples.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-stopped:
			return
		case <-samples.C:
			c.sample(ctx)
		case <-events:
			cancel()
			_ = ctxtime.Sleep(ctx, eventRest)
			events, cancel = c.node.Subscribe(1)
			c.changes.tell()
		}
	}
}

// sample adds the present totals to the charts. It returns false on an agent.
func (c *Console) sample(ctx context.Context) (server bool) {
	s, err := ask(ctx, c.node.Report, false)
	if err == nil {
		c.Sample(time.Now(), s)
	}
	return s.Role != "agent"
}

// changes tells the open pages that the table has changed.
type changes struct {
	mu      sync.Mutex
	next    chan struct{} // closed at the next change; nil while the recorder does not run
	streams int
}

func (c *changes) start() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.next = make(chan struct{})
}

func (c *changes) tell() {
	c.mu.Lock()
	defer c.mu.Unlock()
	close(c.next)
	c.next = make(chan struct{})
}

func (c *changes) stop() {
	c.mu.Lock()
	defer c.mu.Unlock()
	close(c.next)
	c.next = nil
}

func (c *changes) upcoming() <-chan struct{} {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.next
}

func (c *changes) running() bool { return c.upcoming() != nil }

// count changes the number of streams. If the number would exceed maxStreams, it changes nothing
// and returns false.
func (c *changes) count(by int) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.streams+by > maxStreams {
		return false
	}
	c.streams += by
	return true
}

// stream answers GET /console/changes. It writes the line "changed" at once, because the table
// may have changed since the page was rendered. It writes the line again after each change.
func (c *changes) stream(w http.ResponseWriter, r *http.Request) {
	next := c.upcoming()
	if next == nil {
		http.Error(w, "this node has no events: ask a server", http.StatusNotImplemented)
		return
	}
	if !c.count(1) {
		http.Error(w, fmt.Sprintf("this node already updates %d pages: try another node", maxStreams), http.StatusServiceUnavailable)
		return
	}
	defer c.count(-1)
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	if r.Method == http.MethodHead {
		return
	}
	out := http.NewResponseController(w)
	pulse := time.NewTicker(streamPulse)
	defer pulse.Stop()
	for line := "changed\n"; next != nil; {
		if out.SetWriteDeadline(time.Now().Add(streamWrite)) != nil {
			return
		}
		if _, err := io.WriteString(w, line); err != nil || out.Flush() != nil || ctxtime.Sleep(r.Context(), streamRest) != nil {
			return
		}
		select {
		case <-r.Context().Done():
			return
		case <-pulse.C:
			line = "\n"
		case <-next:
			line, next = "changed\n", c.upcoming()
		}
	}
}
