package cluster

import (
	"maps"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/health"
	"github.com/lockerd/lockerd/cluster/internal/peerwire"
	"github.com/lockerd/lockerd/transport"
)

// A node that is refused has no connection, so only the servers that refuse it can tell the operator.

const (
	// gossiperMemory is longer than the longest pause between two attempts to join the gossip.
	gossiperMemory = 2 * time.Minute

	maxCallers = 64
)

// refusedCallers remembers the callers that were refused lately. The zero value is ready for use.
type refusedCallers struct {
	mu    sync.Mutex
	calls map[string]refusedCall // the latest call, by the caller's name
}

type refusedCall struct {
	why   string
	until time.Time
}

func (c *refusedCallers) note(name, why string, memory time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.calls == nil {
		c.calls = make(map[string]refusedCall)
	}
	c.expire()
	if _, known := c.calls[name]; known || len(c.calls) < maxCallers {
		c.calls[name] = refusedCall{why, time.Now().Add(memory)}
	}
}

func (c *refusedCallers) forget(name string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.calls, name)
}

// reasons returns why each caller was refused, by its name.
func (c *refusedCallers) reasons() map[string]string {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.expire()
	reasons := make(map[string]string, len(c.calls))
	for name, call := range c.calls {
		reasons[name] = call.why
	}
	return reasons
}

func (c *refusedCallers) expire() {
	now := time.Now()
	maps.DeleteFunc(c.calls, func(_ string, call refusedCall) bool { return now.After(call.until) })
}

// noteRefused is called for a node of this cluster that is refused. The reason is one of package health.
func (srv *server) noteRefused(h peerwire.Hello, why string) {
	srv.refused.note(transport.Excerpt(h.Name), why, peerwire.CallerMemory)
}

// noteWrongKey is called for gossip that this server cannot decrypt.
func (srv *server) noteWrongKey(from string) {
	if host, _, err := net.SplitHostPort(from); err == nil {
		srv.wrongKeys.note(host, "", gossiperMemory)
	}
}

// addRefused adds the callers that this server refuses.
func (srv *server) addRefused(f *health.Facts) {
	f.Refused = srv.refused.reasons()
	hosts := srv.wrongKeys.reasons()
	if len(hosts) == 0 {
		return
	}
	for _, m := range srv.roster.all() {
		delete(hosts, m.IP.String()) // a node with several keys tries each in turn
	}
	f.WrongKey = slices.Sorted(maps.Keys(hosts))
}
