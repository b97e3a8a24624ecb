package console

import (
	"cmp"
	"context"
	"strings"
	"sync"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/view"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/transport"
)

const (
	// commandWait is how long a page waits for command lines. It is short, so that an unresponsive
	// host delays a page only a little.
	commandWait = 400 * time.Millisecond

	commandsKept = 10 * time.Second // how often the cache is emptied
	maxCommands  = 1024             // entries in the cache
	maxCommand   = 512              // bytes that are kept of a command line
)

// commands caches command lines. A page may be fetched several times a second, and each command
// line may cost a request to another node.
type commands struct {
	mu    sync.Mutex
	lines map[schema.Process]string
	since time.Time // when lines was last emptied
}

// fill sets the Command of the rows. Only an administrator gets the arguments.
func (c *commands) fill(ctx context.Context, node Node, rows []*party, admin bool) {
	lines, missing := c.known(rows)
	if len(missing) > 0 {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), commandWait)
		defer cancel()
		got := node.Commands(ctx, missing)
		c.mu.Lock()
		for i, p := range missing {
			if i < len(got) {
				lines[p] = strings.Clone(shorten(view.HideTickets(got[i]), maxCommand))
			}
			if len(c.lines) < maxCommands {
				c.lines[p] = lines[p]
			}
		}
		c.mu.Unlock()
	}
	for _, r := range rows {
		line := lines[r.Process]
		if !admin || line == "" {
			line = cmp.Or(r.Program, view.Program(line))
		}
		r.Command = transport.Printable(line)
	}
}

// known returns the cached command lines of the rows, and the processes that are not cached.
func (c *commands) known(rows []*party) (lines map[schema.Process]string, missing []schema.Process) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.lines == nil || time.Since(c.since) > commandsKept {
		c.lines, c.since = make(map[schema.Process]string), time.Now()
	}
	lines = make(map[schema.Process]string)
	for _, r := range rows {
		if _, seen := lines[r.Process]; seen || r.Process.PID == 0 {
			continue
		}
		line, ok := c.lines[r.Process]
		if lines[r.Process] = line; !ok {
			missing = append(missing, r.Process)
		}
	}
	return lines, missing
}
