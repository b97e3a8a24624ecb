package db

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"slices"
	"time"
)

// adminTime is the timeout of a request to transfer the leadership or to remove a server.
const adminTime = 10 * time.Second

// adminSocket returns the endpoint for requests that only an administrator may send. Each
// request has a connection of its own, because a restarted node has a new socket.
func adminSocket(path string, dial func(string) (net.Conn, error)) endpoint {
	return endpoint{&http.Client{Transport: &http.Transport{
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			if dial != nil {
				return dial(path)
			}
			return new(net.Dialer).DialContext(ctx, "unix", path)
		},
		DisableKeepAlives: true,
	}}, "http://node"}
}

// Transfer asks the node to transfer the leadership. to is the name of the new leader, or empty to
// let the cluster choose. Transfer returns the new leader.
func (n *Node) Transfer(ctx context.Context, to string) (leader string, err error) {
	var answer struct {
		Leader string `json:"leader"`
	}
	err = n.requestAt(ctx, n.socket, adminTime, "POST", "/v1/transfer", map[string]any{"to": to}, &answer)
	return answer.Leader, err
}

// Remove asks the node to remove a server, given by name or id, from the cluster.
func (n *Node) Remove(ctx context.Context, server string) error {
	return n.requestAt(ctx, n.socket, adminTime, "POST", "/v1/remove", map[string]any{"node": server}, nil)
}

var errNoLeader = errors.New("there is no leader")

// Voters returns the servers with a vote, as reported by the leader.
func (c *Cluster) Voters(ctx context.Context) ([]Server, error) {
	servers, err := c.Servers(ctx)
	return slices.DeleteFunc(servers, func(s Server) bool { return !s.Voter }), err
}

// Servers returns the servers that the leader knows, from Raft's configuration or from gossip.
func (c *Cluster) Servers(ctx context.Context) ([]Server, error) {
	lead, _ := c.Leader(ctx)
	if lead == nil {
		return nil, errNoLeader
	}
	s, err := lead.Status(ctx, false)
	if err == nil && s.Role != "leader" {
		err = errNoLeader
	}
	return s.Servers, err
}

// AwaitServers waits until all nodes have a vote, and no other server has one.
func (c *Cluster) AwaitServers(ctx context.Context) error {
	return Await(ctx, "every node to have a vote", func() error {
		voters, err := c.Voters(ctx)
		if err == nil && len(voters) != len(c.Nodes) {
			err = fmt.Errorf("the voters are %v", voters)
		}
		for _, n := range c.Nodes {
			if err == nil && !slices.ContainsFunc(voters, func(s Server) bool { return s.Addr == n.Peer() }) {
				err = fmt.Errorf("%s is not among the voters %v", n.Name, voters)
			}
		}
		return err
	})
}
