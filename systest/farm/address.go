package farm

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
)

// Address is where a node listens: a host, and consecutive ports in the order of lockerd's
// default ports.
type Address struct {
	Host string
	Port int // the first port, which is the client port
}

// Client is the address of the client port.
func (a Address) Client() string { return a.port(0) }

// Peer is the address of the peer port.
func (a Address) Peer() string { return a.port(2) }

// Gossip is the address of the gossip port.
func (a Address) Gossip() string { return a.port(3) }

// HTTP is the address of the HTTP port.
func (a Address) HTTP() string { return a.port(4) }

func (a Address) port(i int) string { return net.JoinHostPort(a.Host, fmt.Sprint(a.Port+i)) }

// Loopback finds free addresses for n nodes. As on real hosts, each node has its own IP address,
// and all have the same ports. The ports are outside the usual ip_local_port_range (ip(7)). The
// addresses are random, so that farms that start at the same time do not collide.
func Loopback(n int) ([]Address, error) {
	for range 100 {
		net, base := fmt.Sprintf("127.%d.%d", 1+rand.IntN(250), 1+rand.IntN(250)), 10_000+5*rand.IntN(4_000)
		addrs := make([]Address, n)
		free := true
		for i := range addrs {
			addrs[i] = Address{fmt.Sprintf("%s.%d", net, i+1), base}
			free = free && addrs[i].free()
		}
		if free {
			return addrs, nil
		}
	}
	return nil, errors.New("no free ports on loopback")
}

// free reports whether all five ports are free. It opens and closes each of them.
func (a Address) free() bool {
	for i := range 5 {
		l, err := net.Listen("tcp", a.port(i))
		if err != nil {
			return false
		}
		_ = l.Close()
	}
	p, err := net.ListenPacket("udp", a.Gossip())
	if err != nil {
		return false
	}
	_ = p.Close()
	return true
}
