package gossip

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
)

// addressing finds the IP addresses that memberlist needs. Its fields are the functions that
// query the system, so that tests can replace them.
type addressing struct {
	lookup func(host string) ([]net.IP, error)
	source func(to string) net.IP // this host's address on the route to a host:port; nil without a route
	own    func() []net.IP        // the addresses of this host's interfaces
}

func newAddressing(ctx context.Context) addressing {
	return addressing{
		lookup: func(host string) ([]net.IP, error) { return net.DefaultResolver.LookupIP(ctx, "ip", host) },
		source: func(to string) net.IP {
			// connect(2) on a UDP socket finds the route, and sends nothing.
			c, err := (&net.Dialer{}).DialContext(ctx, "udp", to)
			if err != nil {
				return nil
			}
			defer c.Close()
			return c.LocalAddr().(*net.UDPAddr).IP
		},
		own: func() (list []net.IP) {
			addrs, err := net.InterfaceAddrs()
			if err != nil {
				return nil
			}
			for _, a := range addrs {
				if n, ok := a.(*net.IPNet); ok {
					list = append(list, n.IP)
				}
			}
			return list
		},
	}
}

// advertised resolves name, a name of this host, to an address that other hosts can use. Debian
// and others map a host's own name to 127.0.1.1, which other hosts cannot use. In that case,
// advertised returns this host's address on the route to one of the join addresses. Without such a
// route, this host must have exactly one usable address, or the result is an error.
//
// As an exception, advertised accepts a loopback address if all nodes are on this host. It assumes
// so if the name is localhost, or if bind, the address that gossip listens on, is a loopback address.
func (a addressing) advertised(name, bind string, join []string) (net.IP, error) {
	if ip := net.ParseIP(name); ip != nil {
		return ip, nil
	}
	ips, err := a.lookup(name)
	if err == nil && len(ips) == 0 {
		err = errors.New("the name has no address")
	}
	if err != nil {
		return nil, fmt.Errorf("look up %s: %w", name, err)
	}
	// During a move, the name may have both the old address and the new one.
	own := slices.DeleteFunc(slices.Clone(ips), func(ip net.IP) bool { return !a.listens(bind, ip) })
	if ip := usableByOthers(append(own, ips...)); ip != nil {
		return ip, nil
	}
	if on := net.ParseIP(bind); on != nil && on.IsLoopback() || name == "localhost" || strings.HasSuffix(name, ".localhost") {
		return ips[0], nil // all nodes are on this host
	}
	for _, to := range join {
		if ip := a.source(to); ip != nil && usableByOthers([]net.IP{ip}) != nil {
			return ip, nil
		}
	}
	others := slices.DeleteFunc(a.own(), func(ip net.IP) bool { return usableByOthers([]net.IP{ip}) == nil })
	if len(others) == 1 {
		return others[0], nil
	}
	return nil, fmt.Errorf("on this host, %s means %v, %w", name, ips[0], errLoopbackName)
}

var errLoopbackName = errors.New("which other hosts cannot use: correct /etc/hosts, or give this host's IP address with --advertise")

// initial is advertised for the start of a node. A node without join addresses may serve only its own host, so it
// starts even if the host has several usable addresses, or none. It then gets the first one, or a loopback address.
func (a addressing) initial(name, bind string, join []string) (net.IP, error) {
	ip, err := a.advertised(name, bind, join)
	if len(join) > 0 || !errors.Is(err, errLoopbackName) {
		return ip, err
	}
	ip = usableByOthers(a.own())
	if ip == nil {
		ip = net.IPv4(127, 0, 0, 1)
	}
	return ip, nil
}

// usableByOthers returns an address that other hosts can use, or nil if there is none. It
// prefers IPv4.
func usableByOthers(ips []net.IP) (found net.IP) {
	for _, ip := range ips {
		switch {
		case !ip.IsGlobalUnicast():
		case ip.To4() != nil:
			return ip
		case found == nil:
			found = ip
		}
	}
	return found
}

// bindAddress returns the IP address to listen on. The host is a name or an IP address; ""
// means all addresses.
func (a addressing) bindAddress(host string) (string, error) {
	if host == "" {
		return "0.0.0.0", nil
	}
	if net.ParseIP(host) != nil {
		return host, nil
	}
	ip, err := a.advertised(host, "127.0.0.1", nil) // this bind argument makes advertised accept a loopback address
	if err != nil {
		return "", err
	}
	return ip.String(), nil
}

// hostOf returns the host of HOST or HOST:PORT.
func hostOf(addr string) string {
	if host, _, err := net.SplitHostPort(addr); err == nil {
		return host
	}
	return addr
}
