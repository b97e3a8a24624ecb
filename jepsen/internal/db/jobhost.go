package db

import (
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"sync/atomic"

	"github.com/lockerd/lockerd/internal/conn/keys"
	"github.com/lockerd/lockerd/internal/test/testhost"
	"github.com/lockerd/lockerd/jepsen/internal/netns"
	"github.com/lockerd/lockerd/jepsen/internal/proc"
)

// JobHost is a host for real jobs. It has a network, processes and a boot id of its own.
type JobHost struct {
	Name         string
	Net          *netns.Host
	Agent        *Node // nil if the host has no node. An agent has no Disk
	NamesServers bool  // its jobs get the servers in IPCLOCKER_HOST

	ClientConfig string // path of the client.toml that lockctl init has written for it; empty if the nodes have no key

	boot atomic.Pointer[testhost.Host] // nil while the power is off
	cut  atomic.Bool
}

// Up returns the host's current boot, or nil if the host is off or cut off. Any goroutine may call it.
func (h *JobHost) Up() *testhost.Host {
	if h.cut.Load() {
		return nil
	}
	return h.boot.Load()
}

// PowerOn boots the host, and starts its agent.
func (h *JobHost) PowerOn() error {
	err := h.Net.Within(func() error {
		boot, err := testhost.Boot(h.Name)
		h.boot.Store(boot)
		return err
	})
	if err != nil || h.Agent == nil {
		return err
	}
	h.Agent.machine = h.boot.Load()
	err = h.Agent.within(func() error { return errors.Join(os.Mkdir(runtimeDir, 0o755), os.Chmod(runtimeDir, 0o755)) })
	if err != nil {
		return err
	}
	return h.Agent.Start()
}

// runtimeDir is the directory that systemd creates for an agent's sockets. Each boot has a /run of its own.
const runtimeDir = "/run/lockerd"

// PowerOff ends all processes of the host.
func (h *JobHost) PowerOff() {
	if h.Agent != nil {
		h.Agent.Kill()
	}
	if boot := h.boot.Swap(nil); boot != nil {
		boot.PowerOff()
	}
}

// CutOff drops all packets between each of these hosts and all other hosts.
func (c *Cluster) CutOff(hosts ...*JobHost) (err error) {
	for _, h := range hosts {
		h.cut.Store(true)
		var others []string
		for _, other := range c.net.Hosts() {
			if other != h.Net {
				others, err = append(others, other.IP), errors.Join(err, other.Cut(h.Net.IP))
			}
		}
		err = errors.Join(err, h.Net.Cut(others...))
	}
	return err
}

// CutFrom drops all packets between the host and one server. For Up, the host counts as cut off, so its
// jobs keep their locks meanwhile.
func (h *JobHost) CutFrom(n *Node) error {
	h.cut.Store(true)
	return errors.Join(h.Net.Cut(n.Host.IP), n.Host.Cut(h.Net.IP))
}

// Reconnect undoes CutOff and CutFrom.
func (c *Cluster) Reconnect() (err error) {
	for _, h := range c.net.Hosts() {
		err = errors.Join(err, h.Heal())
	}
	for _, h := range c.JobHosts {
		h.cut.Store(false)
	}
	return err
}

// addJobHosts adds one host for each way in which jobs can reach a cluster. args are the options
// with which an agent joins.
func (c *Cluster) addJobHosts(o Options, args []string) error {
	for i, setup := range []struct{ agent, namesServers bool }{{true, false}, {true, true}, {false, true}} {
		link, err := c.net.Add()
		if err != nil {
			return err
		}
		name := fmt.Sprint("h", i+1)
		h := &JobHost{Name: name + ".test", Net: link, NamesServers: setup.namesServers}
		role := keys.Client
		if setup.agent {
			role, h.Agent = keys.Agent, h.newAgent(o, name, args, c.admin)
		}
		h.ClientConfig = c.folders.file(role, "client.toml")
		c.JobHosts = append(c.JobHosts, h)
		if err := h.PowerOn(); err != nil {
			return err
		}
	}
	return nil
}

func (h *JobHost) newAgent(o Options, name string, args []string, admin *keys.Credentials) *Node {
	args = append([]string{
		"--agent", "--name", name, "--data-dir", filepath.Join(o.Disks, name), "--http", net.JoinHostPort(h.Net.IP, httpPort),
		"--gossip", net.JoinHostPort(h.Net.IP, gossipPort), "--advertise", h.Net.IP,
	}, args...)
	return &Node{
		Proc: &proc.Proc{Name: name, Path: o.Binary, Args: args, Log: filepath.Join(o.Logs, "lockerd-"+name+".log")},
		Host: h.Net, web: httpEndpoint(h.Net.IP, admin), probes: httpEndpoint(h.Net.IP, nil),
	}
}

// Agents returns the agents of the job hosts.
func (c *Cluster) Agents() (all []*Node) {
	for _, h := range c.JobHosts {
		if h.Agent != nil {
			all = append(all, h.Agent)
		}
	}
	return all
}

// ClientIPs returns the addresses from which clients and agents connect.
func (c *Cluster) ClientIPs() []string {
	all := []string{netns.Clients}
	for _, h := range c.JobHosts {
		all = append(all, h.Net.IP)
	}
	return all
}
