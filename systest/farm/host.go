package farm

import (
	"errors"
	"fmt"
	"os/exec"
	"syscall"

	"github.com/lockerd/lockerd/internal/test/testhost"
	"github.com/lockerd/lockerd/internal/test/testnet"
)

// bridge is a network that connects this process with the hosts.
type bridge struct {
	links *testnet.Bridge
	hosts []*host
}

type host struct {
	*testnet.Host
	machine *testhost.Host // nil without Options.Machines
}

// network is the first part of the hosts' addresses. The network exists only in our own
// namespaces.
const network = "10.83.0."

// newBridge makes a bridge with n hosts.
func newBridge(n int) (bridge, error) {
	links, err := testnet.NewBridge(network + "254")
	if err != nil {
		return bridge{}, err
	}
	b := bridge{links: links}
	for i := range n {
		h, err := links.Add(fmt.Sprint(network, i+1))
		if err != nil {
			return bridge{}, errors.Join(err, links.Close())
		}
		b.hosts = append(b.hosts, &host{Host: h})
	}
	return b, nil
}

func (b bridge) close() error {
	for _, h := range b.hosts {
		if h.machine != nil {
			h.machine.PowerOff()
		}
	}
	return b.links.Close()
}

// boot starts a machine in the host's network.
func (h *host) boot(name string) error {
	return h.Within(func() (err error) {
		h.machine, err = testhost.Boot(name)
		return err
	})
}

// cut makes the bridge drop all packets from and to the host. Both ends of the veth pair stay up, so
// the kernels get no notice, as when a switch or a host dies. In bridge(8), state 0 means disabled, and
// state 3 forwarding.
func (h *host) cut() error { return testnet.Command("bridge", "link set dev "+h.Port+" state 0") }

func (h *host) heal() error { return testnet.Command("bridge", "link set dev "+h.Port+" state 3") }

// Cut is like [Node.Cut], for any host of a farm with [Options].Machines.
func (f *Farm) Cut(machine *testhost.Host) error { return f.net.with(machine, (*host).cut) }

// Heal connects a host to the network again after Cut.
func (f *Farm) Heal(machine *testhost.Host) error { return f.net.with(machine, (*host).heal) }

func (b bridge) with(machine *testhost.Host, do func(*host) error) error {
	for _, h := range b.hosts {
		if machine != nil && h.machine == machine {
			return do(h)
		}
	}
	return errors.New("the farm has no such host")
}

// CanName says whether this process may set host names, which [Options].Named needs. In a
// container, even root may lack that right.
func CanName() bool {
	c := exec.Command("true")
	c.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWUTS}
	return c.Run() == nil
}
