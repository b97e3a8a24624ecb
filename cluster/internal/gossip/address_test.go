package gossip

import (
	"errors"
	"net"
	"strings"
	"testing"
)

// TestAdvertisedAddress maps this host's own name to different addresses. Unless all nodes are
// on this host, the advertised address must be one that other hosts can use.
func TestAdvertisedAddress(t *testing.T) {
	ips := func(list ...string) []net.IP {
		var all []net.IP
		for _, s := range list {
			all = append(all, net.ParseIP(s))
		}
		return all
	}
	names := map[string][]net.IP{
		"plain": ips("192.0.2.1"), "debian": ips("127.0.1.1"), "both": ips("127.0.1.1", "192.0.2.1"), "six": ips("2001:db8::1"),
		"two": ips("2001:db8::1", "192.0.2.1"), "link": ips("fe80::1", "2001:db8::1"), "localhost": ips("127.0.0.1"), "a.localhost": ips("::1"),
	}
	for _, c := range []struct {
		name, bind string
		source     string // this host's address on the route to other hosts
		own        []net.IP
		want       string
	}{
		{name: "192.0.2.9", want: "192.0.2.9"},
		{name: "plain", want: "192.0.2.1"},
		{name: "both", want: "192.0.2.1"},
		{name: "six", want: "2001:db8::1"},
		{name: "two", want: "192.0.2.1"},
		{name: "link", want: "2001:db8::1"},
		{name: "localhost", want: "127.0.0.1"},
		{name: "a.localhost", want: "::1"},
		{name: "debian", bind: "127.0.0.1", want: "127.0.1.1"},
		{name: "debian", bind: "0.0.0.0", source: "192.0.2.1", own: ips("192.0.2.1", "198.51.100.1"), want: "192.0.2.1"},
		{name: "debian", bind: "0.0.0.0", source: "127.0.0.1", own: ips("127.0.0.1", "fe80::1", "192.0.2.1"), want: "192.0.2.1"},
		{name: "debian", bind: "0.0.0.0", own: ips("192.0.2.1", "198.51.100.1"), want: "error: on this host, debian means 127.0.1.1, which other hosts cannot use"},
		{name: "nobody", want: "error: look up nobody: no such host"},
	} {
		a := addressing{
			lookup: func(host string) ([]net.IP, error) {
				if names[host] == nil {
					return nil, errors.New("no such host")
				}
				return names[host], nil
			},
			source: func(string) net.IP { return net.ParseIP(c.source) },
			own:    func() []net.IP { return append([]net.IP(nil), c.own...) },
		}
		got := ""
		if ip, err := a.advertised(c.name, c.bind, []string{"other:1754"}); err != nil {
			got = "error: " + err.Error()
		} else {
			got = ip.String()
		}
		if !strings.HasPrefix(got, c.want) {
			t.Errorf("%s, listening on %q: got %s, want %s", c.name, c.bind, got, c.want)
		}
	}
}

func TestSingleServerStartsWithAnyNumberOfAddresses(t *testing.T) {
	loopback, first, second := net.IPv4(127, 0, 0, 1), net.IPv4(192, 0, 2, 1), net.IPv4(198, 51, 100, 1)
	var own []net.IP
	a := addressing{
		lookup: func(string) ([]net.IP, error) { return []net.IP{loopback}, nil },
		source: func(string) net.IP { return nil },
		own:    func() []net.IP { return append([]net.IP{loopback}, own...) },
	}
	for want, addresses := range map[string][]net.IP{"127.0.0.1": nil, "192.0.2.1": {first, second}} {
		own = addresses
		got, err := a.initial("alone", "0.0.0.0", nil)
		if err != nil || got.String() != want {
			t.Errorf("with %v: got %v, %v; want %s", own, got, err, want)
		}
		got, err = a.initial("alone", "0.0.0.0", []string{"other:1754"})
		if err == nil {
			t.Errorf("with %v: a node that must reach others advertises %v", own, got)
		}
	}
	own = []net.IP{first}
	got := a.movedTo("alone", "0.0.0.0", nil, loopback)
	if !got.Equal(first) {
		t.Errorf("after a late start of the network: got %v, want %v", got, first)
	}
}

func TestAdvertisedAddressFollowsTheName(t *testing.T) {
	old, next := net.IPv4(192, 0, 2, 1), net.IPv4(192, 0, 2, 2)
	type ips = []net.IP
	for _, c := range []struct {
		name, bind string
		dns, own   ips
		want       net.IP
	}{
		{"the name is late", "0.0.0.0", ips{old}, ips{next}, nil},
		{"the name has followed", "0.0.0.0", ips{next}, ips{next}, next},
		{"the name is early", "0.0.0.0", ips{next}, ips{old}, nil},
		{"the name is missing", "0.0.0.0", nil, ips{next}, nil},
		{"the name has both addresses", "0.0.0.0", ips{old, next}, ips{next}, next},
		{"the host has both addresses", "0.0.0.0", ips{next}, ips{old, next}, next},
		{"the port is bound to the old address", old.String(), ips{next}, ips{old, next}, nil},
		{"round robin", "0.0.0.0", ips{next, old}, ips{old, next}, nil},
		{"NAT", "0.0.0.0", ips{next}, nil, next},
		{"Debian's entry for the host", "0.0.0.0", ips{net.IPv4(127, 0, 1, 1)}, ips{next}, next},
	} {
		a := addressing{lookup: func(string) (ips, error) { return c.dns, nil }, own: func() ips { return c.own }}
		if got := a.movedTo("lock1", c.bind, nil, old); !got.Equal(c.want) {
			t.Errorf("%s: got %v, want %v", c.name, got, c.want)
		}
	}
}
