// Package resolve connects nodes by name while name servers are slow or down.
//
// A node gives a connection a few seconds, but a dead name server delays each look-up by five. So a
// look-up outlives the dial that has started it, and later dials use its result. Every dial still asks
// again, so a host that has moved is found at once when the name servers work.
//
// A running node connects to the last known addresses of a server if a look-up fails or takes more than 0.1 s.
package resolve

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"sync"
	"time"
)

const (
	// patience is how long a look-up may take before dials use the last known addresses.
	patience = 100 * time.Millisecond

	// headStart is the time after which the next address of a name is tried too, as in RFC 8305.
	headStart = 250 * time.Millisecond

	// maxNames bounds the memory for names, which come from gossip.
	maxNames = 256
)

// Dialer remembers the addresses of names. Any goroutine may call its methods.
type Dialer struct {
	Context context.Context // ends all look-ups
	Lookup  func(ctx context.Context, host string) ([]string, error)
	Connect func(ctx context.Context, addr string) (net.Conn, error) // gets only IP addresses
	Reuse   time.Duration                                            // how long a result is used without a new look-up

	mu     sync.Mutex
	latest map[string]*lookup // by name
}

// lookup is one question to the resolver.
type lookup struct {
	began time.Time
	known []string      // the result of earlier look-ups
	done  chan struct{} // closed when found or err is set
	found []string
	err   error
}

// Dial connects to host:port.
func (d *Dialer) Dial(ctx context.Context, addr string) (net.Conn, error) {
	host, port, _ := net.SplitHostPort(addr) // Connect reports a malformed address
	_, err := netip.ParseAddr(host)
	if err == nil || host == "" {
		return d.Connect(ctx, addr)
	}
	ips, err := d.Addresses(ctx, host)
	if err != nil {
		return nil, err
	}
	return d.connectAny(ctx, ips, port)
}

// Addresses returns the addresses of a host. If the look-up is slow, it returns the last known ones.
func (d *Dialer) Addresses(ctx context.Context, host string) ([]string, error) {
	_, err := netip.ParseAddr(host)
	if err == nil {
		return []string{host}, nil
	}
	l := d.lookUp(host)
	var slow <-chan time.Time
	if len(l.known) > 0 {
		slow = time.After(patience - time.Since(l.began))
	}
	select {
	case <-slow:
	case <-l.done:
	case <-ctx.Done():
	}
	select {
	case <-l.done:
		return l.found, l.err
	default:
	}
	if len(l.known) > 0 {
		return l.known, nil
	}
	return nil, fmt.Errorf("the look-up of %s has no answer yet (check the name servers): %w", host, context.Cause(ctx))
}

// lookUp returns the running or recent look-up of a name, or starts one.
func (d *Dialer) lookUp(host string) *lookup {
	d.mu.Lock()
	defer d.mu.Unlock()
	l := &lookup{began: time.Now(), done: make(chan struct{})}
	if last := d.latest[host]; last != nil {
		select {
		case <-last.done:
			if time.Since(last.began) < d.Reuse {
				return last
			}
			l.known = last.found
		default:
			return last
		}
	} else if d.latest == nil || len(d.latest) >= maxNames {
		d.latest = make(map[string]*lookup)
	}
	d.latest[host] = l
	go func() {
		defer close(l.done)
		l.found, l.err = d.Lookup(d.Context, host)
		if dns, ok := errors.AsType[*net.DNSError](l.err); ok && !dns.IsNotFound && len(l.known) > 0 {
			l.found, l.err = l.known, nil
		}
	}()
	return l
}

// connectAny returns the first connection to one of the addresses, or the error of the first address.
func (d *Dialer) connectAny(ctx context.Context, ips []string, port string) (conn net.Conn, _ error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	conns, errs := make([]net.Conn, len(ips)), make([]error, len(ips))
	var tries sync.WaitGroup
	for i, ip := range ips {
		ended := make(chan struct{})
		tries.Go(func() {
			defer close(ended)
			conns[i], errs[i] = d.Connect(ctx, net.JoinHostPort(ip, port))
			if errs[i] == nil {
				cancel()
			}
		})
		select {
		case <-ended:
		case <-time.After(headStart):
		}
		if ctx.Err() != nil {
			break
		}
	}
	tries.Wait()
	for _, c := range conns {
		if conn == nil {
			conn = c
		} else if c != nil {
			_ = c.Close() // it has lost the race
		}
	}
	if conn == nil {
		return nil, errs[0]
	}
	return conn, nil
}
