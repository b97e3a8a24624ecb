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

// TieChildless follows the round of a tie that no child inherits. Such a tie replaces those of earlier rounds at once.
const TieChildless = "childless"

// parseTieSecret reads SECRET [ROUND [childless]]. It ignores other words after the secret.
func (x *Extras) parseTieSecret(line []byte) (fault *Fault) {
	first, rest := word(line)
	second, rest := word(rest)
	x.TieSecret, fault = name("secret", string(first))
	round, err := strconv.ParseUint(string(second), 10, 32)
	if err != nil || fault != nil {
		round = 0
	}
	x.TieRound, x.TieReplaces = uint32(round), round > 0 && firstWord(rest) == TieChildless
	return fault
}
