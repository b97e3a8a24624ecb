package pidprobe

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/lockerd/lockerd/internal/rules/ident"
)

var (
	// ErrNoAnswer is returned when the host's pidstatd has not answered.
	ErrNoAnswer = errors.New("no answer from pidstatd")
	// ErrNoHost is returned when a host's name has no address.
	ErrNoHost = errors.New("can't find host")
)

const (
	askTries = 5
	// askWait is how long to wait for an answer, and the time between two questions.
	askWait = time.Second
)

// Client asks the pidstatds of other hosts whether processes there are alive. The zero value
// is ready to use. Methods may be called from several goroutines.
type Client struct {
	// Port of the pidstatds; 0 is DefaultPort.
	Port uint16
	// Names are further names of this host. For these names, for localhost and for the
	// kernel's host name, the client checks the process directly, without a pidstatd.
	Names []string
	// Since, if not zero, is when the processes of [Client.AwaitDeath] were named. A process of another host that
	// has started later has reused the pid. Only the pidstatds of this release on can tell.
	Since time.Time

	mu    sync.Mutex
	known map[string]lookup
}

// lookup is a cache entry: the addresses of a host name, and when they expire.
type lookup struct {
	addrs []netip.AddrPort
	until time.Time
}

const (
	lookupTime = 30 * time.Second
	maxLookups = 4096
)

// Local reports whether a host name is a name of this host. For an IP address it returns false,
// so the client asks the pidstatd at that address.
func (c *Client) Local(host string) bool {
	if strings.EqualFold(host, "localhost") {
		return true
	}
	own := func(name string) bool { return name != "" && ident.LowerHost(host) == ident.LowerHost(name) }
	return own(hostname()) || slices.ContainsFunc(c.Names, own)
}

var hostname = sync.OnceValue(func() string {
	h, _ := os.Hostname()
	return h
})

// Exists asks whether a process exists on a host. It waits a second for each answer, and gives up
// after five timeouts. The error is [ErrPID], [ErrNoHost], [ErrNoAnswer] or the context's.
// [Unknown] without an error means that the host answered that it cannot tell.
func (c *Client) Exists(ctx context.Context, host string, pid int32) (Verdict, error) {
	if pid < 1 {
		return Unknown, ErrPID
	}
	if c.Local(host) {
		return Check(Process{PID: pid, Bare: true}), nil
	}
	addrs, err := c.resolve(ctx, host)
	if err != nil {
		return Unknown, err
	}
	var reason error
	for try := 0; try < askTries && len(addrs) > 0; try++ {
		addr := addrs[try%len(addrs)]
		v, err := c.ask(ctx, addr, host, pid, AllAnswers)
		switch {
		case err == nil:
			return v, nil
		case ctx.Err() != nil:
			return Unknown, ctx.Err()
		case !errors.Is(err, os.ErrDeadlineExceeded):
			// Nothing listens there, or there is no route. This will not change soon, so the
			// address is dropped.
			reason = err
			addrs = slices.DeleteFunc(addrs, func(a netip.AddrPort) bool { return a == addr })
			try--
		}
	}
	if len(addrs) > 0 || reason == nil {
		reason = fmt.Errorf("asked %d times", askTries)
	}
	return Unknown, fmt.Errorf("%w on %s, port %d: %w", ErrNoAnswer, host, c.port(), reason)
}

func (c *Client) port() uint16 { return cmp.Or(c.Port, DefaultPort) }

// Resolve looks up the addresses of a host and caches them. For half a minute, [Client.Exists]
// and [Client.AwaitDeath] then need no lookup of their own. The error is [ErrNoHost] or the
// context's.
func (c *Client) Resolve(ctx context.Context, host string) error {
	if c.Local(host) {
		return nil
	}
	_, err := c.resolve(ctx, host)
	return err
}

// resolve finds the addresses of a host, IPv4 first: IPC::Locker's pidstatd supports only
// IPv4. The client caches the addresses for half a minute.
func (c *Client) resolve(ctx context.Context, host string) ([]netip.AddrPort, error) {
	if host == "" || len(host) > maxHost || strings.ContainsFunc(host, func(r rune) bool { return r <= ' ' }) {
		return nil, fmt.Errorf("%w %q", ErrNoHost, host)
	}
	c.mu.Lock()
	known, ok := c.known[host]
	c.mu.Unlock()
	if ok && time.Now().Before(known.until) {
		return slices.Clone(known.addrs), nil
	}
	ips, err := net.DefaultResolver.LookupNetIP(ctx, "ip", host)
	if err != nil {
		if ctx.Err() != nil {
			return nil, ctx.Err()
		}
		return nil, fmt.Errorf("%w %s: %w", ErrNoHost, host, err)
	}
	slices.SortStableFunc(ips, func(a, b netip.Addr) int { return a.Unmap().BitLen() - b.Unmap().BitLen() })
	addrs := make([]netip.AddrPort, len(ips))
	for i, ip := range ips {
		addrs[i] = netip.AddrPortFrom(ip.Unmap(), c.port())
	}
	addrs = slices.Compact(addrs)
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.known == nil || len(c.known) >= maxLookups {
		c.known = make(map[string]lookup)
	}
	c.known[host] = lookup{addrs, time.Now().Add(lookupTime)}
	return slices.Clone(addrs), nil
}

// ask sends one question and waits a second for its answer. The error is
// [os.ErrDeadlineExceeded], the context's, or one of the network.
func (c *Client) ask(ctx context.Context, addr netip.AddrPort, host string, pid int32, want Flags) (Verdict, error) {
	// On a connected socket the kernel drops datagrams from other addresses, and reports an
	// error if nothing listens at the address.
	var d net.Dialer
	conn, err := d.DialContext(ctx, "udp", addr.String())
	if err != nil {
		return Unknown, err
	}
	defer conn.Close()
	if err := conn.SetReadDeadline(time.Now().Add(askWait)); err != nil {
		return Unknown, err
	}
	stop := context.AfterFunc(ctx, func() { _ = conn.SetReadDeadline(time.Unix(1, 0)) })
	defer stop()
	if _, err := conn.Write(appendQuestion(nil, pid, host, want, nil)); err != nil {
		return Unknown, err
	}
	var buf [maxDatagram]byte
	for {
		n, err := conn.Read(buf[:])
		if err != nil {
			if ctx.Err() != nil {
				err = ctx.Err()
			}
			return Unknown, err
		}
		if a, ok := parseAnswer(buf[:n]); ok && a.pid == pid && string(a.host) == host {
			return a.verdict, nil
		}
	}
}
