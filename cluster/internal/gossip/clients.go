package gossip

import (
	"net"
	"strconv"
)

// ClientAddr returns the address of a client port, for Member.Client. The parameter advertise is a
// name or an address of this host. Any port in it is the port for other nodes, and is ignored. If
// advertise is empty, the result is the address of the listener.
//
// Clients on other hosts cannot connect to a port that listens on a loopback address. For such a
// port the result is empty, unless advertise is empty, localhost or a loopback address.
func ClientAddr(listen *net.TCPAddr, advertise string) string {
	host := advertise
	if h, _, err := net.SplitHostPort(advertise); err == nil {
		host = h
	}
	switch ip := net.ParseIP(host); {
	case host == "":
		return listen.String()
	case !listen.IP.IsLoopback():
		return net.JoinHostPort(host, strconv.Itoa(listen.Port))
	case host == "localhost", ip.IsLoopback():
		return listen.String()
	}
	return ""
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
