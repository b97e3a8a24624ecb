package db

import (
	"fmt"
	"net"
	"path/filepath"

	"github.com/lockerd/lockerd/internal/testhost"
	"github.com/lockerd/lockerd/jepsen/netns"
	"github.com/lockerd/lockerd/jepsen/proc"
)

// JobHost is a host for real jobs. It has a network, processes and a boot id of its own.
type JobHost struct {
	*testhost.Host
	Net          *netns.Host
	Agent        *Node // nil if the host has no node. An agent has no Disk
	NamesServers bool  // its jobs get the servers in IPCLOCKER_HOST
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
		h := &JobHost{Net: link, NamesServers: setup.namesServers}
		err = link.Within(func() (err error) {
			h.Host, err = testhost.Boot(name + ".test")
			return err
		})
		if err != nil {
			return err
		}
		c.JobHosts = append(c.JobHosts, h)
		if setup.agent {
			h.Agent = h.newAgent(o, name, args)
			if err := h.Agent.Start(); err != nil {
				return err
			}
		}
	}
	return nil
}

func (h *JobHost) newAgent(o Options, name string, args []string) *Node {
	web := net.JoinHostPort(h.Net.IP, httpPort)
	args = append([]string{
		"--agent", "--name", name, "--data-dir", filepath.Join(o.Disks, name), "--http", web,
		"--gossip", net.JoinHostPort(h.Net.IP, gossipPort), "--advertise", h.Net.IP,
	}, args...)
	return &Node{
		Proc: &proc.Proc{Name: name, Path: o.Binary, Args: args, Log: filepath.Join(o.Logs, "lockerd-"+name+".log")},
		Host: h.Net, machine: h.Host, web: endpoint{url: "http://" + web},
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
