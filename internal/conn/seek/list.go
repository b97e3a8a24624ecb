// Package seek finds a live server in a list. As in RFC 8305, a client tries the next server after
// a fraction of a second, without giving up the earlier ones. Every address of a name is a server.
// A server that has failed goes to the end of the list.
package seek

import (
	"context"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
)

// MaxServers limits how many names servers can add to a List, and how many addresses of a name count.
const MaxServers = 64

// Server is one address of a listed name.
type Server struct {
	Name string // as listed: host:port, or the path of a UNIX socket
	Addr string // for net.Dial: IP:port, or the path; empty until Name is resolved
}

// Network returns the network for net.Dial.
func (s Server) Network() string {
	if strings.Contains(s.Name, "/") || strings.HasPrefix(s.Name, "@") || !strings.Contains(s.Name, ":") {
		return "unix"
	}
	return "tcp"
}

func (s Server) String() string { return s.Name }

// named returns the Server of a name. Its Addr is empty if the name needs the resolver.
func named(name string) Server {
	s := Server{Name: name}
	if _, err := netip.ParseAddrPort(name); err == nil || s.Network() == "unix" || name[0] == ':' {
		s.Addr = name
	}
	return s
}

// List has the servers in the order in which to try them. Several goroutines may use it.
type List struct {
	lookup func(ctx context.Context, host string) ([]net.IPAddr, error)

	mu     sync.Mutex
	names  []string
	failed []string // addresses; the latest failure is last
}

// NewList returns a list of names, each host:port or the path of a UNIX socket.
func NewList(names []string) *List {
	l := &List{lookup: net.DefaultResolver.LookupIPAddr}
	l.Replace(names)
	return l
}

// Replace puts names in place of all present ones.
func (l *List) Replace(names []string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.names = nil
	for _, name := range names {
		if !slices.Contains(l.names, name) {
			l.names = append(l.names, name)
		}
	}
}

// Names returns the names in their current order.
func (l *List) Names() []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clone(l.names)
}

// Single reports whether the list certainly has only one server.
func (l *List) Single() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.names) == 1 && (strings.HasPrefix(l.names[0], "localhost:") || named(l.names[0]).Addr != "")
}

// Promote moves a server to the front.
func (l *List) Promote(s Server) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if slices.Contains(l.names, s.Name) {
		l.names = slices.Insert(without(l.names, s.Name), 0, s.Name)
	}
	l.failed = without(l.failed, s.Addr)
}

// Demote moves a server to the end.
func (l *List) Demote(s Server) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if slices.Contains(l.names, s.Name) {
		l.names = append(without(l.names, s.Name), s.Name)
	}
	l.failed = append(without(l.failed, s.Addr), s.Addr)
	l.failed = l.failed[max(0, len(l.failed)-MaxServers):]
}

// Prefer puts names first. It adds unknown names while the list is shorter than MaxServers.
func (l *List) Prefer(names []string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	var first []string
	for _, name := range names {
		if slices.Contains(l.names, name) || len(first)+len(l.names) < MaxServers && !slices.Contains(first, name) {
			first, l.names = append(first, name), without(l.names, name)
		}
	}
	l.names = append(first, l.names...)
}

func without(list []string, s string) []string {
	return slices.DeleteFunc(list, func(other string) bool { return other == s })
}

// resolve returns the servers of a name. Addresses that have failed come last. IPv6 and IPv4
// alternate, so that a broken family costs one step.
func (l *List) resolve(ctx context.Context, name string) (servers []Server, err error) {
	host, port, err := net.SplitHostPort(name)
	if err != nil {
		return nil, err
	}
	ips, err := l.lookup(ctx, host)
	if err != nil {
		return nil, &net.OpError{Op: "dial", Net: "tcp", Err: err}
	}
	for i := 0; len(ips) > 0 && len(servers) < MaxServers; {
		taken := ips[i]
		servers = append(servers, Server{name, net.JoinHostPort(taken.String(), port)})
		ips = slices.Delete(ips, i, i+1)
		i = max(0, slices.IndexFunc(ips, func(a net.IPAddr) bool { return len(a.IP.To4()) != len(taken.IP.To4()) }))
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	slices.SortStableFunc(servers, func(a, b Server) int { return slices.Index(l.failed, a.Addr) - slices.Index(l.failed, b.Addr) })
	return servers, nil
}
