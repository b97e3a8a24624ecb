package admin

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/internal/conn/keys"
	"github.com/lockerd/lockerd/internal/conn/seek"
)

const (
	// betterTime is how long the search for a better node goes on when one node has answered.
	betterTime = 3 * seek.Stagger

	// serverTime bounds the search for a server if this host's agent has answered.
	serverTime = 4 * time.Second

	outputPath = "/v1/output"

	// verdictTime is how long the client keeps its decision for or against this host's node.
	verdictTime = 10 * time.Second
)

// choose returns the node for a request with this path. An order is a request that changes something.
// choose sends only requests for the status.
func (c *Client) choose(ctx context.Context, path string, isOrder bool) (node seek.Server, err error) {
	switch {
	case c.options.Socket != "":
		node.Name = c.options.Socket
	case c.local.Name != "":
		node, err = c.preferLocal(ctx, c.needsServer(path), c.needsProof(path, isOrder))
	case c.nodes.Single():
		node.Name = c.nodes.Names()[0]
	default:
		node, _, err = c.race(ctx)
	}
	if err != nil {
		return node, notSent{err}
	}
	c.last.Store(&node.Name)
	return node, nil
}

func (c *Client) probe(ctx context.Context, node seek.Server, limit time.Duration) (api.Status, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, limit, timeout(limit))
	defer cancel()
	text, err := c.fetchAt(ctx, node, get(statusPath))
	if err != nil {
		return api.Status{}, err
	}
	return decode[api.Status](node, text)
}

// race returns the first node that is ready, and the id of its cluster. If no node is ready, it returns
// the first one that has answered: that node can say what is wrong, and may soon have a leader.
func (c *Client) race(ctx context.Context) (node seek.Server, cluster string, err error) {
	type answer struct {
		node    seek.Server
		cluster string
		giveUp  *time.Timer
	}
	var unready atomic.Pointer[answer]
	search, cancel := context.WithCancel(ctx)
	defer cancel()
	cluster, node, err = seek.Race[string]{
		List:    c.nodes,
		Discard: func(string) {},
		Open: func(ctx context.Context, node seek.Server) (string, error) {
			s, err := c.probe(ctx, node, c.options.Timeout)
			if err != nil || s.Ready {
				return s.Cluster, err
			}
			a := &answer{node: node, cluster: s.Cluster}
			isFirst := unready.CompareAndSwap(nil, a)
			if isFirst {
				a.giveUp = time.AfterFunc(betterTime, cancel)
			}
			return "", errors.New(s.Reason)
		},
	}.Run(search)
	if a := unready.Load(); a != nil {
		a.giveUp.Stop()
		if err != nil {
			return a.node, a.cluster, nil
		}
	}
	if err != nil {
		err = byCause(err)
	}
	if err != nil && !errors.Is(err, ErrNoAnswer) && !errors.Is(err, ErrRefused) { // a lookup has failed, or ctx has ended
		err = fmt.Errorf("%w from %s: %w", ErrNoAnswer, strings.Join(c.nodes.Names(), " or "), err)
	}
	return node, cluster, err
}

// preferLocal chooses between this host's node and the servers of Options.Hosts. This host's node comes
// first, because by default a node opens its HTTP port only to its own host. With needsServer, an agent comes last.
// With needsProof, a slow node of this host gets more time.
func (c *Client) preferLocal(ctx context.Context, needsServer, needsProof bool) (seek.Server, error) {
	patience := c.localTime
	if needsProof {
		patience = max(patience, min(seek.LocalPatience, c.options.Timeout/2))
	}
	var localErr error = timeout(patience)
	if !c.foreign.Load() && (needsProof || !recent(&c.localHung)) {
		var here api.Status
		here, localErr = c.probe(ctx, c.local, patience)
		if localErr == nil {
			c.localHung.Store(nil)
		}
		isOurs := false
		if localErr == nil {
			isOurs = c.sameCluster(ctx, here)
		}
		switch {
		case isOurs:
			if needsServer && here.Role == "agent" {
				return c.preferServer(ctx), nil
			}
			return c.local, nil
		case localErr == nil:
			c.foreign.Store(true)
		case errors.Is(localErr, context.DeadlineExceeded):
			c.localHung.Store(new(time.Now()))
		}
	}
	node, _, err := c.race(ctx)
	switch {
	case err == nil || c.foreign.Load():
		return node, err
	case errors.Is(localErr, context.DeadlineExceeded): // it may only be slow
		c.localHung.Store(nil)
		return c.local, nil
	}
	return node, byCause(err, localErr)
}

// needsServer reports whether a request would lose rights at an agent, which passes no token or key on.
func (c *Client) needsServer(path string) bool {
	aboutNode := path == statusPath || path == readyPath || path == "/healthz" || path == "/metrics" || strings.HasPrefix(path, "/debug/")
	return c.hasRights() && !aboutNode
}

func (c *Client) hasRights() bool {
	return c.options.Token != "" || c.creds != nil && (c.creds.Role() == keys.Server || c.creds.Token() != nil)
}

// needsProof reports whether the answer may depend on the proof of the user, which only the node of this host has.
func (c *Client) needsProof(path string, isOrder bool) bool {
	return !c.hasRights() && (path == outputPath || isOrder)
}

// explainRefusal adds to a server's refusal that this host's node, which could have proven the user, has not answered.
func (c *Client) explainRefusal(node seek.Server, r request, err error) error {
	refusal, isAnswer := errors.AsType[*StatusError](err)
	if isAnswer && refusal.Code == http.StatusForbidden && node != c.local && recent(&c.localHung) && c.needsProof(r.path, r.body != nil) {
		refusal.Message += "; the node of this host has not answered in time, so try again later"
	}
	return err
}

// preferServer returns a server. If none answers, it returns this host's agent: their HTTP ports may be closed.
func (c *Client) preferServer(ctx context.Context) seek.Server {
	if recent(&c.serversHung) {
		return c.local
	}
	search, cancel := context.WithTimeout(ctx, min(serverTime, c.options.Timeout/2))
	defer cancel()
	node, _, err := c.race(search)
	if err == nil {
		return node
	}
	if search.Err() != nil && ctx.Err() == nil {
		c.serversHung.Store(new(time.Now()))
	}
	return c.local
}

// sameCluster reports whether this host's node belongs to the cluster of Options.Hosts. If the names
// do not show it, and no server answers, it assumes so.
func (c *Client) sameCluster(ctx context.Context, here api.Status) bool {
	listed := func(host string) bool { return slices.Contains(c.options.Hosts, host) }
	if recent(&c.localSame) || listed(here.Host) || slices.ContainsFunc(here.Servers, func(s api.ServerStatus) bool {
		host, _, _ := net.SplitHostPort(s.Addr)
		return listed(host)
	}) {
		return true
	}
	search, cancel := context.WithTimeout(ctx, betterTime)
	defer cancel()
	_, there, _ := c.race(search)
	if there != "" && here.Cluster != "" && there != here.Cluster {
		return false
	}
	if ctx.Err() == nil {
		c.localSame.Store(new(time.Now()))
	}
	return true
}

func recent(at *atomic.Pointer[time.Time]) bool {
	t := at.Load()
	return t != nil && time.Since(*t) < verdictTime
}
