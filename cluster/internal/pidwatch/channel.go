package pidwatch

import (
	"encoding/json"
	"fmt"
	"sync"

	"github.com/lockerd/lockerd/cluster/internal/peerwire"
	"github.com/lockerd/lockerd/transport"
)

// message starts a watch, or reports on it. With only an ID, it stops the watch.
type message struct {
	ID     uint64             `json:"id"`
	Start  *transport.Watched `json:"start,omitempty"`
	Report *Report            `json:"report,omitempty"`
}

// A Channel is one end of a connection between nodes. It is the Source that stands for the other node,
// and it passes that node's watches to a Source of this node.
type Channel struct {
	write  func([]byte)
	source Source
	served map[uint64]func() // stops the other node's watches; only Handle and Close use it

	mu     sync.Mutex
	lastID uint64
	asked  map[uint64]func(Report)
}

// NewChannel returns the Channel of a new connection. write sends a message, and must not block.
func NewChannel(write func([]byte), source Source) *Channel {
	return &Channel{write: write, source: source, served: make(map[uint64]func()), asked: make(map[uint64]func(Report))}
}

// Watch implements Source.
func (c *Channel) Watch(p transport.Watched, tell func(Report)) (stop func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.lastID++
	id := c.lastID
	c.asked[id] = tell
	c.send(message{ID: id, Start: &p})
	return func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		delete(c.asked, id)
		c.send(message{ID: id})
	}
}

func (c *Channel) send(m message) {
	b, _ := json.Marshal(m) // it has only strings and numbers
	c.write(b)
}

// Handle takes a message of the other node. Only the connection's reader may call it.
func (c *Channel) Handle(b []byte) error {
	var m message
	err := json.Unmarshal(b, &m)
	if err != nil {
		return fmt.Errorf("%w: %w", peerwire.ErrGarbage, err)
	}
	if m.Report != nil {
		c.mu.Lock()
		defer c.mu.Unlock()
		if tell := c.asked[m.ID]; tell != nil {
			tell(*m.Report)
		}
		return nil
	}
	if stop := c.served[m.ID]; stop != nil {
		stop()
		delete(c.served, m.ID)
	}
	if m.Start == nil {
		return nil
	}
	tell := func(r Report) { c.send(message{ID: m.ID, Report: &r}) }
	err = m.Start.Validate()
	switch {
	case err != nil:
		return fmt.Errorf("%w: %w", peerwire.ErrGarbage, err)
	case len(c.served) >= maxWatches:
		tell(full)
	default:
		c.served[m.ID] = c.source.Watch(*m.Start, tell)
	}
	return nil
}

// Close stops the other node's watches. The connection's reader calls it when it ends.
func (c *Channel) Close() {
	for _, stop := range c.served {
		stop()
	}
	clear(c.served)
}
