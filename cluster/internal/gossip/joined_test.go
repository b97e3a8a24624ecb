package gossip

import (
	"net"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestJoinedFindsTheServersBehindNames(t *testing.T) {
	dns := map[string]string{
		"locks": "192.0.2.1 192.0.2.2 192.0.2.3", "old": "192.0.2.1 192.0.2.9",
		"debian": "127.0.1.1", "s2": "198.51.100.2",
	}
	for _, c := range []struct {
		join, want   string
		stale, known bool
	}{
		{"locks:1754", "1 2 3", false, true},
		{"old:1754", "1", true, true},
		{"locks:1", "", true, true},
		{"192.0.2.3:1754 gone:1754", "3", true, true},
		{"debian:1754 s2:1754", "1 2", false, true}, // this host's own name, and a host with two addresses
		{"192.0.2.4:1754", "", false, true},         // an agent
		{"slow:1754 192.0.2.3:1754", "3", false, false},
		{"", "", false, false},
	} {
		g := &Gossip{members: make(map[string]Member), Config: Config{
			Context: t.Context(), ID: "1", Join: strings.Fields(c.join),
			Cluster: func() string { return "" }, Self: func() Member { return Member{Host: "s1"} },
		}}
		for _, id := range []string{"1", "2", "3", "4"} {
			g.members[id] = Member{ID: id, Host: "s" + id, Agent: id == "4", IP: net.ParseIP("192.0.2." + id), gossipAddr: "192.0.2." + id + ":1754"}
		}
		g.addresses.lookup = func(host string) (ips []net.IP, err error) {
			for ip := range strings.FieldsSeq(dns[host]) {
				ips = append(ips, net.ParseIP(ip))
			}
			if ips == nil {
				err = &net.DNSError{IsNotFound: host != "slow"}
			}
			return ips, err
		}
		g.joinNames = g.newJoinNames()
		servers, stale, known := g.Joined(t.Context())
		if !slices.Equal(servers, strings.Fields(c.want)) || stale != c.stale || known != c.known {
			t.Errorf("%+v: got %q, stale %v, known %v", c, servers, stale, known)
		}
	}
}

// The status advises to correct the name in DNS. That needs no restart.
func TestJoinedFollowsAChangeInDNS(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		living, inDNS := net.ParseIP("192.0.2.1"), net.ParseIP("192.0.2.9")
		g := &Gossip{Config: Config{Context: t.Context(), Join: []string{"locks:1754"}, Cluster: func() string { return "" }}}
		g.members = map[string]Member{"1": {ID: "1", IP: living, gossipAddr: "192.0.2.1:1754"}}
		g.addresses.lookup = func(string) ([]net.IP, error) { return []net.IP{inDNS}, nil }
		g.joinNames = g.newJoinNames()
		servers, stale, _ := g.Joined(t.Context())
		if len(servers) != 0 || !stale {
			t.Errorf("before the change: got %q, stale %v", servers, stale)
		}
		inDNS = living
		time.Sleep(joinLookupAge)
		servers, stale, _ = g.Joined(t.Context())
		if len(servers) != 1 || stale {
			t.Errorf("after the change: got %q, stale %v", servers, stale)
		}
	})
}
