package testnet

import (
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"strings"
)

// Device is the name of the bridge's interface.
const Device = "br0"

// Bridge connects this process with hosts. All addresses must be in one /24 network.
type Bridge struct{ hosts []*Host }

// Host is a network namespace with the interface eth0.
type Host struct {
	IP   string
	Port string // the bridge's end of the host's veth(4) pair

	namespace *os.File
}

// NewBridge makes a bridge on which this process has the given addresses. It fails if any interface
// other than loopback is up.
func NewBridge(addrs ...string) (*Bridge, error) {
	links, err := net.Interfaces()
	if err != nil {
		return nil, fmt.Errorf("look at the network: %w", err)
	}
	for _, l := range links {
		if l.Flags&net.FlagLoopback == 0 && l.Flags&net.FlagUp != 0 {
			return nil, fmt.Errorf("interface %s is up: hosts are made in an empty network namespace only", l.Name)
		}
	}
	// Without a fixed MAC address, a bridge takes the lowest one of its ports. That address would change
	// when ports come and go, and the hosts would still use the old one.
	err = IP("link set lo up", "link add "+Device+" address 02:00:00:00:00:01 up type bridge")
	if err != nil {
		return nil, err
	}
	b := &Bridge{}
	for _, addr := range addrs {
		err = IP("addr add " + addr + "/24 dev " + Device)
		if err != nil {
			return nil, errors.Join(err, b.Close())
		}
	}
	return b, nil
}

// Add connects a new host with the given address.
func (b *Bridge) Add(addr string) (*Host, error) {
	namespace, err := newNamespace()
	if err != nil {
		return nil, fmt.Errorf("make a network namespace: %w", err)
	}
	h := &Host{IP: addr, Port: fmt.Sprint("port", len(b.hosts)+1), namespace: namespace}
	err = IP(fmt.Sprintf("link add %s type veth peer name eth0 netns /proc/%d/fd/%d", h.Port, os.Getpid(), namespace.Fd()))
	if err != nil {
		return nil, errors.Join(err, namespace.Close())
	}
	b.hosts = append(b.hosts, h)
	err = IP("link set " + h.Port + " master " + Device + " up")
	if err != nil {
		return nil, err
	}
	return h, h.Within(func() error { return IP("link set lo up", "addr add "+addr+"/24 dev eth0", "link set eth0 up") })
}

// Close removes the bridge and its ports, so that the process can make another one.
func (b *Bridge) Close() error {
	var errs []error
	for _, h := range b.hosts {
		errs = append(errs, IP("link del "+h.Port), h.namespace.Close())
	}
	return errors.Join(append(errs, IP("link del "+Device))...)
}

// IP runs ip(8) with each of the argument lists, until one fails.
func IP(lines ...string) error {
	for _, line := range lines {
		err := Command("ip", line)
		if err != nil {
			return err
		}
	}
	return nil
}

// Command runs a program with the words of args. An error contains the program's output.
func Command(name, args string) error {
	out, err := exec.Command(name, strings.Fields(args)...).CombinedOutput()
	if err != nil {
		return fmt.Errorf("%s %s: %w: %s", name, args, err, strings.TrimSpace(string(out)))
	}
	return nil
}
