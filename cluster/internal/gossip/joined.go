package gossip

import (
	"context"
	"errors"
	"net"
	"slices"
	"strings"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/resolve"
)

const (
	joinLookupWait = 200 * time.Millisecond // a status must not wait for a name server
	joinLookupAge  = 5 * time.Second
)

func (g *Gossip) newJoinNames() *resolve.Dialer {
	return &resolve.Dialer{Context: g.Context, Reuse: joinLookupAge, Lookup: func(_ context.Context, host string) (list []string, err error) {
		ips, err := g.addresses.lookup(host)
		for _, ip := range ips {
			list = append(list, ip.String())
		}
		return list, err
	}}
}

// Joined returns the ids of the live servers that the addresses of Config.Join lead to. stale says that
// one of them leads to no live member. known is false without such addresses, and while a name server
// has not answered.
func (g *Gossip) Joined(ctx context.Context) (servers []string, stale, known bool) {
	ctx, cancel := context.WithTimeout(ctx, joinLookupWait)
	defer cancel()
	members, known := g.All(), len(g.Join) > 0
	for _, entry := range g.Join {
		host, port, _ := net.SplitHostPort(entry) // see checkJoin
		ips, err := g.joinNames.Addresses(ctx, host)
		dns, _ := errors.AsType[*net.DNSError](err)
		if dns != nil && dns.IsNotFound {
			stale = true
		} else if err != nil {
			known = false
		}
		for _, text := range ips {
			ip := net.ParseIP(text)
			i := slices.IndexFunc(members, func(m Member) bool { return g.answersAt(m, host, ip, port) })
			if i < 0 {
				stale = true
			} else if !members[i].Agent {
				servers = append(servers, members[i].ID)
			}
		}
	}
	return servers, stale, known
}

// answersAt reports whether m has its gossip port at ip, which is an address of the name host. A member
// advertises only one address, but its host may have several.
func (g *Gossip) answersAt(m Member, host string, ip net.IP, port string) bool {
	switch {
	case !strings.HasSuffix(m.gossipAddr, ":"+port):
		return false
	case ip.Equal(m.IP), strings.EqualFold(host, m.Host), strings.EqualFold(host, hostOf(m.Addr)):
		return true
	case !ip.IsLoopback() || m.IP.IsLoopback():
		return false
	}
	return m.ID == g.ID || m.Host != "" && m.Host == g.Self().Host
}
