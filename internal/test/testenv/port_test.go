package testenv

import (
	"io"
	"net"
	"testing"
)

func TestFreePortAvoidsAPortThatIsUsedOnAnyAddress(t *testing.T) {
	for _, host := range Loopbacks(t, "127.0.0.1", "127.0.0.2", "::1") {
		for _, network := range []string{"tcp", "udp"} {
			used := FreePort(t)
			var socket io.Closer
			var err error
			if network == "tcp" {
				socket, err = net.Listen(network, net.JoinHostPort(host, used))
			} else {
				socket, err = net.ListenPacket(network, net.JoinHostPort(host, used))
			}
			if err != nil {
				t.Fatal(err)
			}
			defer socket.Close()
			portsTried.Add(-1) // the next call begins with the used port
			if FreePort(t) == used {
				t.Errorf("got port %s, which is in use for %s on %s", used, network, host)
			}
		}
	}
}

func TestFreePortsDiffer(t *testing.T) {
	seen := map[string]bool{}
	for range 500 {
		port := FreePort(t)
		if seen[port] {
			t.Fatalf("got port %s twice", port)
		}
		seen[port] = true
	}
}
