package raftnet

import "net"

// Advertised returns the address at which other nodes reach a listener. The parameter listen is
// the listener's own address, and host is the configured name or address. If host has no port,
// the listener's port is added. If host is empty, the result is the listener's own address.
func Advertised(listen, host string) string {
	if host == "" {
		return listen
	}
	if _, _, err := net.SplitHostPort(host); err == nil {
		return host
	}
	_, port, err := net.SplitHostPort(listen)
	if err != nil {
		return listen
	}
	return net.JoinHostPort(host, port)
}
