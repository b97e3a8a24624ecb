package tie

import (
	"context"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// Config connects a Manager to its program and its servers.
type Config struct {
	// Names lists the servers. Resolve returns the addresses of one, and Dial connects to an address. The
	// Close of that connection must be a reset.
	Names   func() []string
	Resolve func(ctx context.Context, name string) []string
	Dial    func(ctx context.Context, name, addr string, m Mark) (net.Conn, error)
	// Home is the name of this host's node, if the list begins with one. It is asked first.
	Home string
	// Process has the settings that describe the process and its user, each with its newline.
	Process string
	// NewInheritance is nil if no child can outlive the program.
	NewInheritance func() Inheritance
	// Deputy, if not nil, makes the ties those of another process's requests: see [Delegate].
	Deputy *Secret
	// Unsettled reports whether the cluster may still have a request that has called [Use.End].
	Unsettled func() bool

	warned atomic.Bool // see Use.Warn
}

// Manager keeps the ties of a program while it uses locks. Any goroutine may call it.
//
// Requests share one family of ties. Children that start while the family has a hold inherit the ties, and
// keep all its holds. If such a child outlasts the last hold, later requests get a new family.
type Manager struct {
	Config

	mu       sync.Mutex
	current  *family
	families []*family // the current one, and the retired ones that may still have requests
}

// Use is the part of one request in a family. The methods of a nil Use do nothing. One goroutine at a time
// may call them.
type Use struct {
	ID [16]byte // for the request
	// Warn is for a hold that only the end of its program would free. If it is set before Hold, it is called
	// when the servers have refused all ties. A Manager warns only once.
	Warn func(cause string)

	family  *family // nil after End
	holding bool
}

// firstWait bounds the time for which a request waits for the first ties.
const firstWait = time.Second

// Begin comes before a request is sent. It returns nil if a node watches the program. If no tie opens
// soon, the request goes ahead, and later ties cover it.
func (k *Manager) Begin(ctx context.Context) *Use {
	u := k.join()
	select {
	case <-u.family.ready:
	default:
		patience := firstWait
		if end, ok := ctx.Deadline(); ok {
			patience = min(patience, time.Until(end)/2)
		}
		select {
		case <-u.family.ready:
		case <-time.After(patience):
		case <-ctx.Done():
		}
	}
	if u.family.watched.Load() {
		u.End()
		return nil
	}
	return u
}

func (k *Manager) join() *Use {
	k.mu.Lock()
	defer k.mu.Unlock()
	for {
		if k.current == nil {
			k.current = newFamily(&k.Config)
			k.families = append(slices.DeleteFunc(k.families, func(f *family) bool { return f.ctx.Err() != nil }), k.current)
		}
		u := k.current.join()
		if u != nil {
			return u
		}
		k.current = nil
	}
}

// Renew says that a request has lost its connection at the given time. The cause may have broken the ties too,
// and they would not show that for a minute. So new ties replace the older ones. A nil Manager does nothing.
//
// The client keeps an old tie while a child has only that one. A whole tie makes its server reset those of earlier
// rounds, because the client's own reset may not arrive.
func (k *Manager) Renew(lost time.Time) {
	if k == nil {
		return
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	for _, f := range k.families {
		f.renew(lost)
	}
}

// Close resets the ties. While the cluster may have a request of the program, that happens later.
// A nil Manager does nothing.
func (k *Manager) Close() {
	if k == nil {
		return
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.current != nil {
		k.current.retire()
	}
}

// Hold says that the request has been granted. Call it before the program learns of the grant.
func (u *Use) Hold() {
	if u != nil && u.family != nil && !u.holding {
		u.holding = true
		u.family.addHold(u)
	}
}

// End says that the request has failed, or that its release has been sent. It may be repeated.
func (u *Use) End() {
	if u != nil && u.family != nil {
		u.family.leave(u)
		u.family = nil
	}
}
