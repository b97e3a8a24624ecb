package netns

import (
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"runtime"
	"strings"

	"golang.org/x/sys/unix"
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
	hosts []*Host
}

// Host is a network namespace with one interface.
type Host struct {
	IP        string
	port      string // the bridge's end of its veth pair
	namespace *os.File
	relay     *relay // delays its packets; nil = no delay
}

// New makes a bridge with n hosts.
func New(n int) (*Network, error) {
	links, err := net.Interfaces()
	if err != nil {
		return nil, fmt.Errorf("look at the network: %w", err)
	}
	for _, l := range links {
		if l.Flags&net.FlagLoopback == 0 && l.Flags&net.FlagUp != 0 {
			return nil, fmt.Errorf("interface %s is up; hosts can only be made in an empty network namespace", l.Name)
		}
	}
	w := &Network{}
	// Give the bridge a fixed MAC address. Otherwise it would take the lowest MAC address of its
	// ports. That address would change when ports come and go, and the hosts would still use the old
	// address.
	err = ip("link set lo up", "link add jx0 address 02:00:00:00:00:01 type bridge", "addr add "+Clients+"/24 dev jx0",
		"addr add "+Observer+"/24 dev jx0", "link set jx0 up")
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
		errs = append(errs, h.undelay(), ip("link del "+h.port), h.namespace.Close())
	}
	errs = append(errs, ip("link del jx0"))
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
	h := &Host{IP: fmt.Sprint("10.77.0.", 10+i), port: fmt.Sprint("jxp", i)}
	var err error
	if h.namespace, err = newNamespace(); err != nil {
		return fmt.Errorf("make a network namespace: %w", err)
	}
	w.hosts = append(w.hosts, h)
	inside := fmt.Sprintf("/proc/%d/fd/%d", os.Getpid(), h.namespace.Fd())
	err = ip("link add "+h.port+" type veth peer name eth0 netns "+inside,
		"link set "+h.port+" master jx0", "link set "+h.port+" up")
	if err != nil {
		return err
	}
	return h.Within(func() error {
		err := ip("link set lo up", "addr add "+h.IP+"/24 dev eth0", "link set eth0 up")
		if err != nil {
			return err
		}
		return nft(rules)
	})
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
		return command("tc", fmt.Sprintf("qdisc add dev eth0 root tbf rate %dkbit burst 8kb latency 400ms", kbit))
	})
}

// Unplug takes the host's link down. Both ends see that.
func (h *Host) Unplug() error { return ip("link set " + h.port + " down") }

// Heal ends all faults of the host. It is safe to call at any time.
func (h *Host) Heal() error {
	errs := []error{h.undelay(), ip("link set " + h.port + " up")}
	errs = append(errs, h.Within(func() error {
		err := nft("flush set inet jx cut\nflush set inet jx refused\nflush chain inet jx losing\n")
		out, _ := exec.Command("tc", "qdisc", "show", "dev", "eth0").Output()
		if strings.Contains(string(out), "tbf") {
			err = errors.Join(err, command("tc", "qdisc del dev eth0 root"))
		}
		return err
	}))
	return errors.Join(errs...)
}

// newNamespace makes a network namespace that exists as long as its descriptor is open.
func newNamespace() (namespace *os.File, err error) {
	err = onOwnThread(func() error {
		if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
			return err
		}
		namespace, err = os.Open("/proc/thread-self/ns/net")
		return err
	})
	return namespace, err
}

// Within calls f in the network namespace of the host. Processes that f starts are in it too.
func (h *Host) Within(f func() error) error {
	return onOwnThread(func() error {
		if err := unix.Setns(int(h.namespace.Fd()), unix.CLONE_NEWNET); err != nil {
			return fmt.Errorf("enter the network of %s: %w", h.IP, err)
		}
		return f()
	})
}

// onOwnThread calls f on a locked thread, and then returns the thread to our network namespace.
// Letting the thread exit instead would be wrong: f may start a process with a Pdeathsig, and the
// kernel sends that signal when the thread that started the process exits.
func onOwnThread(f func() error) error {
	runtime.LockOSThread()
	home, err := os.Open("/proc/thread-self/ns/net")
	if err != nil {
		runtime.UnlockOSThread()
		return err
	}
	defer home.Close()
	err = f()
	if back := unix.Setns(int(home.Fd()), unix.CLONE_NEWNET); back != nil {
		// Keep the thread locked, so that no other goroutine runs in the wrong namespace.
		return errors.Join(err, fmt.Errorf("go back to our network: %w", back))
	}
	runtime.UnlockOSThread()
	return err
}

func ip(lines ...string) error {
	for _, l := range lines {
		if err := command("ip", l); err != nil {
			return err
		}
	}
	return nil
}

func nft(script string) error {
	cmd := exec.Command("nft", "-f", "-")
	cmd.Stdin = strings.NewReader(script)
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("nft: %w: %s (script %q)", err, strings.TrimSpace(string(out)), script)
	}
	return nil
}

func command(name, args string) error {
	out, err := exec.Command(name, strings.Fields(args)...).CombinedOutput()
	if err != nil {
		return fmt.Errorf("%s %s: %w: %s", name, args, err, strings.TrimSpace(string(out)))
	}
	return nil
}
