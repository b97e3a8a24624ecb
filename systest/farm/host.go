package farm

import (
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/internal/testhost"
)

// bridge is a network that connects this process with one host for each node. Everything in it
// belongs to our network namespace or to those of the hosts. The hosts' namespaces exist only
// as open descriptors, so the kernel removes everything when our process ends.
type bridge []*host

// host is a network namespace with one interface.
type host struct {
	ip    string
	port  string   // name of the bridge's end of the host's veth(4) pair
	netns *os.File // the open namespace

	machine *testhost.Host // nil without Options.Machines
}

// network is the first part of the hosts' addresses. The network exists only in our own
// namespaces.
const network = "10.83.0."

// newBridge makes a bridge with n hosts. To protect a real network, it fails if any interface other
// than loopback is up.
func newBridge(n int) (bridge, error) {
	links, err := net.Interfaces()
	if err != nil {
		return nil, fmt.Errorf("look at the network: %w", err)
	}
	for _, l := range links {
		if l.Flags&net.FlagLoopback == 0 && l.Flags&net.FlagUp != 0 {
			return nil, fmt.Errorf("interface %s is up: hosts are made in an empty network namespace only", l.Name)
		}
	}
	var b bridge
	err = ip("link set lo up", "link add br0 type bridge", "addr add "+network+"254/24 dev br0", "link set br0 up")
	for i := 1; i <= n && err == nil; i++ {
		err = b.add(i)
	}
	if err != nil {
		return nil, errors.Join(err, b.close())
	}
	return b, nil
}

func (b *bridge) add(i int) error {
	h := &host{ip: fmt.Sprint(network, i), port: fmt.Sprint("port", i)}
	var err error
	if h.netns, err = newNamespace(); err != nil {
		return fmt.Errorf("make a network namespace: %w", err)
	}
	*b = append(*b, h)
	inside := fmt.Sprintf("/proc/%d/fd/%d", os.Getpid(), h.netns.Fd())
	err = ip("link add "+h.port+" type veth peer name eth0 netns "+inside,
		"link set "+h.port+" master br0", "link set "+h.port+" up")
	if err != nil {
		return err
	}
	return onOwnThread(func() error {
		if err := h.enter(); err != nil {
			return err
		}
		return ip("link set lo up", "addr add "+h.ip+"/24 dev eth0", "link set eth0 up")
	})
}

func (b bridge) close() error {
	var errs []error
	for _, h := range b {
		if h.machine != nil {
			h.machine.PowerOff()
		}
		errs = append(errs, h.netns.Close())
	}
	if _, err := net.InterfaceByName("br0"); err == nil {
		errs = append(errs, ip("link del br0"))
	}
	return errors.Join(errs...)
}

// boot starts a machine in the host's network.
func (h *host) boot(name string) error {
	return onOwnThread(func() (err error) {
		if err = h.enter(); err == nil {
			h.machine, err = testhost.Boot(name)
		}
		return err
	})
}

// cut makes the bridge drop all packets from and to the host. Both ends of the veth pair stay up, so
// the kernels get no notice, as when a switch or a host dies. In bridge(8), state 0 means disabled, and
// state 3 forwarding.
func (h *host) cut() error { return command("bridge", "link set dev "+h.port+" state 0") }

func (h *host) heal() error { return command("bridge", "link set dev "+h.port+" state 3") }

// Cut is like [Node.Cut], for any host of a farm with [Options].Machines.
func (f *Farm) Cut(machine *testhost.Host) error { return f.net.with(machine, (*host).cut) }

// Heal connects a host to the network again after Cut.
func (f *Farm) Heal(machine *testhost.Host) error { return f.net.with(machine, (*host).heal) }

func (b bridge) with(machine *testhost.Host, do func(*host) error) error {
	for _, h := range b {
		if machine != nil && h.machine == machine {
			return do(h)
		}
	}
	return errors.New("the farm has no such host")
}

// newNamespace makes a network namespace that lives as long as its descriptor.
func newNamespace() (netns *os.File, err error) {
	err = onOwnThread(func() error {
		if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
			return err
		}
		netns, err = os.Open("/proc/thread-self/ns/net")
		return err
	})
	return netns, err
}

// enter moves this thread into the host's network.
func (h *host) enter() error {
	if err := unix.Setns(int(h.netns.Fd()), unix.CLONE_NEWNET); err != nil {
		return fmt.Errorf("enter the network of %s: %w", h.ip, err)
	}
	return nil
}

// rename gives this thread another host name, in a new UTS namespace. Other threads keep theirs.
func rename(name string) error {
	err := unix.Unshare(unix.CLONE_NEWUTS)
	if err == nil {
		err = unix.Sethostname([]byte(name))
	}
	if err != nil {
		return fmt.Errorf("give a host the name %s: %w", name, err)
	}
	return nil
}

// CanName says whether this process may set host names, which [Options].Named needs. In a
// container, even root may lack that right.
func CanName() bool {
	c := exec.Command("true")
	c.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWUTS}
	return c.Run() == nil
}

// onOwnThread calls f on a locked thread, and then restores the thread's network and host name.
// Letting the thread exit would be simpler, but f may start a node, and Pdeathsig kills that node when
// the thread exits.
func onOwnThread(f func() error) error {
	runtime.LockOSThread()
	var homes []*os.File
	for _, kind := range []string{"net", "uts"} {
		home, err := os.Open("/proc/thread-self/ns/" + kind)
		if err != nil {
			runtime.UnlockOSThread()
			return err
		}
		defer home.Close()
		homes = append(homes, home)
	}
	err := f()
	for _, home := range homes {
		if back := unix.Setns(int(home.Fd()), 0); back != nil {
			// The thread is in the wrong namespace. Keep it locked, so that no other goroutine uses it.
			return errors.Join(err, fmt.Errorf("go back to our host: %w", back))
		}
	}
	runtime.UnlockOSThread()
	return err
}

// ip runs ip(8) with each of the argument lists.
func ip(lines ...string) error {
	for _, l := range lines {
		if err := command("ip", l); err != nil {
			return err
		}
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
