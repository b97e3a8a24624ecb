package main

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"

	"github.com/lockerd/lockerd/internal/rules/ident"
)

// chooseAdvertised sets --advertise for a node that listens on all addresses, so that all nodes can
// share one configuration file. A failure is not a usage error: at boot, the network or the name
// server may be late, and systemd must start lockerd again.
func (o *options) chooseAdvertised(ctx context.Context) error {
	if o.advertise != "" || !isWildcard(o.gossip) && (o.agent || !isWildcard(o.peer)) {
		return nil
	}
	for _, addr := range []string{o.peer, o.gossip} {
		if host, _, _ := net.SplitHostPort(addr); !isWildcard(addr) && !loopback(ctx, host) {
			o.advertise = host // one of the two ports listens only there
			return nil
		}
	}
	// The look-ups have only the timeouts of resolv.conf. A shorter one would keep a second name server from answering.
	routes, errs := make([][]route, len(o.join)), make([]error, len(o.join))
	var lookups sync.WaitGroup
	for i, addr := range o.join {
		lookups.Go(func() { routes[i], errs[i] = routesTo(ctx, addr) })
	}
	lookups.Wait()
	hostname, _ := os.Hostname() // without it, the address serves
	o.advertise = ownAddress(o.join, routes, hostname, o.expect)
	if err := cmp.Or(errs...); o.advertise == "" && err != nil { // one name that resolves is enough
		return fmt.Errorf("cannot find this host's address, because a name of --join does not resolve: %w; check the name and the name servers, or give --advertise", err)
	}
	if o.advertise == "" {
		return fmt.Errorf("cannot find this host's address, because no route leads to another host of --join %s: check these names and the network, or give --advertise", strings.Join(o.join, ","))
	}
	return nil
}

// isWildcard reports whether host:port means all addresses of this host.
func isWildcard(addr string) bool {
	host, _, err := net.SplitHostPort(addr)
	return err == nil && (host == "" || net.ParseIP(host).IsUnspecified())
}

// route has the source address that the kernel chooses for a destination.
type route struct {
	from  netip.Addr
	local bool // this host has the destination address
}

// lookupNetIP is replaced in tests.
var lookupNetIP = net.DefaultResolver.LookupNetIP

// routesTo returns a route for each usable address of host:port. It sends no packet to that host.
func routesTo(ctx context.Context, addr string) (routes []route, err error) {
	host, port, _ := splitAddress(addr)
	ips, err := lookupNetIP(ctx, "ip", host)
	own, _ := net.InterfaceAddrs()
	for _, ip := range ips {
		conn, err := net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(netip.AddrPortFrom(ip, port)))
		if err != nil {
			continue
		}
		local := ip.IsLoopback() || slices.ContainsFunc(own, func(a net.Addr) bool {
			n, ok := a.(*net.IPNet)
			return ok && n.IP.Equal(ip.AsSlice())
		})
		routes = append(routes, route{conn.LocalAddr().(*net.UDPAddr).AddrPort().Addr().Unmap(), local})
		_ = conn.Close()
	}
	return routes, err
}

// ownAddress returns the host in join that means only this host. Otherwise it returns this host's address on
// the way to the other nodes, or "". routes[i] belongs to join[i], and expect is --bootstrap-expect.
//
// A name for all servers also leads only here while this server is the first. So a name counts only if it is
// the host's own, or resolves to 127.0.1.1 as on Debian, or is the one such entry in a list of all servers.
func ownAddress(join []string, routes [][]route, hostname string, expect int) string {
	var aliases []string
	for i, addr := range join {
		host, _, _ := splitAddress(addr)
		elsewhere := slices.ContainsFunc(routes[i], func(r route) bool { return !r.local })
		switch {
		case len(routes[i]) == 0 || elsewhere || host == "localhost" || net.ParseIP(host).IsLoopback():
		case net.ParseIP(host) != nil || ident.MeansHost(host, hostname) || routes[i][0].from.IsLoopback():
			return host
		case !slices.Contains(aliases, host):
			aliases = append(aliases, host)
		}
	}
	if len(aliases) == 1 && len(join) >= max(expect, 2) {
		return aliases[0]
	}
	for _, r := range slices.Concat(routes...) {
		if r.from.IsGlobalUnicast() {
			return r.from.String()
		}
	}
	return ""
}
