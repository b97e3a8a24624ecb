package gossip

import (
	"context"
	"net"
	"slices"
	"strconv"
)

// ClientAddr returns the address of a client port, for Member.Client. The parameter advertise is a
// name or an address of this host. Any port in it is the port for other nodes, and is ignored. If
// advertise is empty, the result is the address of the listener. The same applies if the port listens
// on one address of this host, and advertise means another. That check may need a DNS lookup.
//
// Clients on other hosts cannot connect to a port that listens on a loopback address. For such a
// port the result is empty, unless advertise is empty, localhost or a loopback address.
func ClientAddr(ctx context.Context, listen *net.TCPAddr, advertise string) string {
	return newAddressing(ctx).client(listen, advertise)
}

func (a addressing) client(listen *net.TCPAddr, advertise string) string {
	host := hostOf(advertise)
	switch ip := net.ParseIP(host); {
	case host == "":
		return listen.String()
	case listen.IP.IsUnspecified():
	case host == "localhost", ip.IsLoopback():
		return listen.String()
	case listen.IP.IsLoopback():
		return ""
	case a.meansOtherInterface(host, listen.IP):
		return listen.String()
	}
	return net.JoinHostPort(host, strconv.Itoa(listen.Port))
}

// meansOtherInterface reports whether name resolves to an address of this host, but not to ip. An
// address that no interface has does not count, because NAT may forward it to ip. A loopback address
// does not count either, because other hosts resolve such a name differently.
func (a addressing) meansOtherInterface(name string, ip net.IP) bool {
	found, err := a.lookup(name)
	if err != nil || slices.ContainsFunc(found, ip.Equal) {
		return false
	}
	return slices.ContainsFunc(a.own(), func(own net.IP) bool { return !own.IsLoopback() && slices.ContainsFunc(found, own.Equal) })
}

// ClientAddrs returns the client ports of these members, servers before agents. It leaves out the
// ports that only clients on the member's own host can reach.
func ClientAddrs(members []Member) []string {
	var servers, agents []string
	for _, m := range members {
		host, port, err := net.SplitHostPort(m.Client)
		if err != nil {
			continue // the node has no address for clients
		}
		addr := m.Client
		if ip := net.ParseIP(host); m.IP != nil && ip.IsUnspecified() {
			addr = net.JoinHostPort(m.IP.String(), port)
		} else if m.IP != nil && ip.IsLoopback() && !m.IP.IsLoopback() {
			continue // only clients on that node's host can connect
		}
		if m.Agent {
			agents = append(agents, addr)
		} else {
			servers = append(servers, addr)
		}
	}
	return append(servers, agents...)
}
