package gossip

import (
	"net"
	"slices"
	"testing"
)

// TestClientAddr checks the address that a node announces for clients of other hosts.
func TestClientAddr(t *testing.T) {
	front, back, debian := net.IPv4(10, 0, 0, 5), net.IPv4(192, 168, 1, 5), net.IPv4(127, 0, 1, 1)
	names := map[string][]net.IP{"back": {back}, "both": {back, front}, "debian": {debian}}
	host := addressing{
		own: func() []net.IP { return []net.IP{debian, front, back} },
		lookup: func(name string) ([]net.IP, error) {
			if ip := net.ParseIP(name); ip != nil {
				return []net.IP{ip}, nil
			}
			return names[name], nil
		},
	}
	for _, c := range []struct{ listen, advertise, want string }{
		{"0.0.0.0:1751", "lock1", "lock1:1751"},
		{"0.0.0.0:1751", "lock1:1753", "lock1:1751"}, // 1753 is the port for other nodes
		{"[::]:1751", "fd00::1", "[fd00::1]:1751"},
		{"10.0.0.1:1751", "", "10.0.0.1:1751"},
		{"0.0.0.0:1751", "", "0.0.0.0:1751"},              // the other nodes know the host's address
		{"10.0.0.5:1751", "192.168.1.5", "10.0.0.5:1751"}, // nothing listens on the host's other address
		{"10.0.0.5:1751", "back:1753", "10.0.0.5:1751"},
		{"10.0.0.5:1751", "127.0.0.1", "10.0.0.5:1751"},
		{"10.0.0.5:1751", "localhost", "10.0.0.5:1751"},
		{"10.0.0.5:1751", "both", "both:1751"},
		{"10.0.0.5:1751", "debian", "debian:1751"},           // other hosts resolve the name differently
		{"10.0.0.5:1751", "203.0.113.5", "203.0.113.5:1751"}, // NAT
		{"0.0.0.0:1751", "back", "back:1751"},
		{"0.0.0.0:1751", "localhost", "localhost:1751"},
		{"127.0.0.1:1751", "lock1", ""},
		{"127.0.0.1:1751", "10.0.0.1", ""},
		{"127.0.0.1:1751", "127.0.0.2", "127.0.0.1:1751"},
		{"127.0.0.1:1751", "localhost", "127.0.0.1:1751"},
	} {
		a, err := net.ResolveTCPAddr("tcp", c.listen)
		if err != nil {
			t.Fatal(err)
		}
		if got := host.client(a, c.advertise); got != c.want {
			t.Errorf("listen on %s, advertise %q: got %q, want %q", c.listen, c.advertise, got, c.want)
		}
	}
}

// TestClientsAreSentWhereTheyCanConnect checks the addresses that a stopping node names.
func TestClientsAreSentWhereTheyCanConnect(t *testing.T) {
	far, near := net.IPv4(10, 0, 0, 7), net.IPv4(127, 0, 0, 2)
	got := ClientAddrs([]Member{
		{Client: "agent1:1751", Agent: true, IP: far},
		{Client: "0.0.0.0:1751", IP: far},
		{Client: "127.0.0.1:1751", IP: far},
		{Client: "127.0.0.2:1751", IP: near},
		{Client: "", IP: far},
		{Client: "lock3:1751", IP: far},
	})
	if want := []string{"10.0.0.7:1751", "127.0.0.2:1751", "lock3:1751", "agent1:1751"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
