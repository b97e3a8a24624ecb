package locker

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/lockerd/lockerd/internal/settings/clientconfig"
)

// readTime is how long a request waits for client.toml. Its file server may hang, and a lease must still end in time.
const readTime = 250 * time.Millisecond

// listing is the list of servers as its source last gave it. A program may outlast all these servers.
type listing struct {
	path    string // of client.toml; empty if an option or a variable names the servers
	guessed bool   // see source

	mu      sync.Mutex
	names   []string
	changes int
	reading chan struct{} // closed at the end of the reading; nil if none runs
}

func (s *listing) version() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.changes
}

// relist replaces the servers if the source has changed. The old ones go, so that the client never
// alternates between two clusters.
func (c *commons) relist(names []string) {
	s := &c.listing
	s.mu.Lock()
	defer s.mu.Unlock()
	if !slices.Equal(names, s.names) {
		s.names = names
		s.changes++
		c.servers.Replace(names)
	}
}

// readAgain takes over the servers that client.toml names now. A slow reading goes on in the background.
func (l *Locker) readAgain(ctx context.Context) {
	s := &l.listing
	if s.path == "" {
		return
	}
	s.mu.Lock()
	if s.reading == nil {
		s.reading = make(chan struct{})
		go l.readListing(&Options{Port: l.opts.Port, Family: l.opts.Family})
	}
	done := s.reading
	s.mu.Unlock()
	select {
	case <-done:
	case <-ctx.Done():
	case <-time.After(readTime):
	}
}

// readListing ignores a file that is wrong or names no server, because it may be half written.
func (c *commons) readListing(o *Options) {
	s := &c.listing
	defer func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		close(s.reading)
		s.reading = nil
	}()
	hosts, err := clientconfig.ReadServers(s.path)
	if err != nil || len(hosts) == 0 {
		return
	}
	names, err := o.addresses(hosts)
	if err == nil {
		c.relist(names)
	}
}
