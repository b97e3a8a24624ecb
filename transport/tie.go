package transport

import (
	"net"
	"net/netip"
	"strconv"
)

// Tie is a holder's promise that only the end of its program closes a TCP connection in order. It has
// the ends of that connection as the client sees them. The zero value promises nothing.
type Tie struct{ Client, Server netip.AddrPort }

// TieOf returns the Tie for the two ends of a connection. It is zero unless they are TCP addresses.
func TieOf(client, server net.Addr) Tie {
	from, fromTCP := client.(*net.TCPAddr)
	to, toTCP := server.(*net.TCPAddr)
	if !fromTCP || !toTCP {
		return Tie{}
	}
	return Tie{portable(from.AddrPort()), portable(to.AddrPort())}
}

// portable removes what only one host knows of an address.
func portable(a netip.AddrPort) netip.AddrPort {
	return netip.AddrPortFrom(a.Addr().Unmap().WithZone(""), a.Port())
}

func parseTie(rest []byte) (Tie, *Fault) {
	first, second := word(rest)
	client, clientErr := netip.ParseAddrPort(string(first))
	server, serverErr := netip.ParseAddrPort(firstWord(second))
	if clientErr != nil || serverErr != nil {
		return Tie{}, Faultf(WordBadRequest, "tied needs the client's and the server's end of the connection, each as IP:PORT")
	}
	return Tie{portable(client), portable(server)}, nil
}

// parseTieSecret reads SECRET [ROUND]. Like earlier releases, it ignores other words after the secret.
func parseTieSecret(line []byte) (secret string, round uint32, _ *Fault) {
	first, rest := word(line)
	secret, fault := name("secret", string(first))
	n, err := strconv.ParseUint(firstWord(rest), 10, 32)
	if err != nil || fault != nil {
		return secret, 0, fault
	}
	return secret, uint32(n), nil
}
