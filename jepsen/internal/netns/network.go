package netns

import (
	"errors"
	"fmt"
	"os/exec"
	"strings"

	"github.com/lockerd/lockerd/internal/test/testnet"
)

// This process has two addresses on the bridge. The workload's clients connect from the address
// Clients. The observer, which reads the nodes' status and events, connects from the address
// Observer. So a fault can disconnect the clients from a host that is still observed.
const (
	Clients  = "10.77.0.1"
	Observer = "10.77.0.2"
)

// Network is a bridge with hosts.
type Network struct {
	bridge *testnet.Bridge
	hosts  []*Host
}

// Host is a network namespace with one interface.
type Host struct {
	IP      string
	link    *testnet.Host
	delayer *delayer // delays its packets; nil = no delay
}

// New makes a bridge with n hosts.
func New(n int) (*Network, error) {
	bridge, err := testnet.NewBridge(Clients, Observer)
	if err != nil {
		return nil, err
	}
	w := &Network{bridge: bridge}
	for i := 0; i < n && err == nil; i++ {
		err = w.add(i + 1)
	}
	if err != nil {
		return nil, errors.Join(err, w.Close())
	}
	return w, nil
}

// Hosts returns the hosts in the order of their numbers.
func (w *Network) Hosts() []*Host { return w.hosts }

// Add adds a host with the next number.
func (w *Network) Add() (*Host, error) {
	if err := w.add(len(w.hosts) + 1); err != nil {
		return nil, err
	}
	return w.hosts[len(w.hosts)-1], nil
}

// farNumber is the number of the additional host that Far makes.
const farNumber = 90

// Far adds a host that is meant to run pidstatd instead of a node.
func (w *Network) Far() (*Host, error) {
	if err := w.add(farNumber); err != nil {
		return nil, err
	}
	return w.hosts[len(w.hosts)-1], nil
}

// Close removes the network. The kernel removes a host's namespace when no process uses it any
// more.
func (w *Network) Close() error {
	var errs []error
	for _, h := range w.hosts {
		errs = append(errs, h.undelay())
	}
	errs = append(errs, w.bridge.Close())
	return errors.Join(errs...)
}

// rules are the nftables rules of a host. If a packet's source address is in the set "cut", the
// host drops the packet. If the address is in the set "refused", the host answers TCP with a reset.
// Lose and Deafen add their rules to the chain "losing", which packets from the observer bypass. At
// first the sets and that chain are empty.
const rules = `table inet jx {
  set cut {
    type ipv4_addr
  }
  set refused {
    type ipv4_addr
  }
  chain losing {
  }
  chain in {
    type filter hook input priority 0; policy accept;
    ip saddr @cut drop
    ip saddr @refused meta l4proto tcp reject with tcp reset
    ip saddr != { ` + Observer + ` } jump losing
  }
}
`

func (w *Network) add(i int) error {
	link, err := w.bridge.Add(fmt.Sprint("10.77.0.", 10+i))
	if err != nil {
		return err
	}
	w.hosts = append(w.hosts, &Host{IP: link.IP, link: link})
	return link.Within(func() error { return nft(rules) })
}

// Cut drops packets from the given addresses.
func (h *Host) Cut(from ...string) error { return h.addToSet("cut", from) }

// Reset makes the host answer TCP from the given addresses with resets.
func (h *Host) Reset(from ...string) error { return h.addToSet("refused", from) }

func (h *Host) addToSet(set string, from []string) error {
	if len(from) == 0 {
		return nil
	}
	return h.Within(func() error {
		return nft(fmt.Sprintf("add element inet jx %s { %s }\n", set, strings.Join(from, ", ")))
	})
}

// Lose drops a random share of the packets that reach the host. percent can be at most 99.
func (h *Host) Lose(percent int) error {
	return h.Within(func() error {
		return nft(fmt.Sprintf("add rule inet jx losing numgen random mod 100 < %d drop\n", percent))
	})
}

// Deafen drops the UDP packets to a port of the host.
func (h *Host) Deafen(port string) error {
	return h.Within(func() error {
		return nft(fmt.Sprintf("add rule inet jx losing udp dport %s drop\n", port))
	})
}

// Slow limits the rate at which the host sends, in kbit/s.
func (h *Host) Slow(kbit int) error {
	return h.Within(func() error {
		return testnet.Command("tc", fmt.Sprintf("qdisc add dev eth0 root tbf rate %dkbit burst 8kb latency 400ms", kbit))
	})
}

// Unplug takes the host's link down. Both ends see that.
func (h *Host) Unplug() error { return testnet.IP("link set " + h.link.Port + " down") }

// Heal ends all faults of the host. It is safe to call at any time.
func (h *Host) Heal() error {
	errs := []error{h.undelay(), testnet.IP("link set " + h.link.Port + " up")}
	errs = append(errs, h.Within(func() error {
		err := nft("flush set inet jx cut\nflush set inet jx refused\nflush chain inet jx losing\n")
		out, _ := exec.Command("tc", "qdisc", "show", "dev", "eth0").Output()
		if strings.Contains(string(out), "tbf") {
			err = errors.Join(err, testnet.Command("tc", "qdisc del dev eth0 root"))
		}
		return err
	}))
	return errors.Join(errs...)
}

// Within calls f in the network namespace of the host. Processes that f starts are in it too.
func (h *Host) Within(f func() error) error { return h.link.Within(f) }

func nft(script string) error {
	cmd := exec.Command("nft", "-f", "-")
	cmd.Stdin = strings.NewReader(script)
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("nft: %w: %s (script %q)", err, strings.TrimSpace(string(out)), script)
	}
	return nil
}
