package cluster

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/clientport"
	"github.com/lockerd/lockerd/cluster/internal/peerwire"
	"github.com/lockerd/lockerd/cluster/internal/pending"
	"github.com/lockerd/lockerd/cluster/internal/uplink"
	"github.com/lockerd/lockerd/fsm/schema"
)

// This file finds the way to the leader, for commands and for questions. The route is this node's own term if it
// leads, and otherwise its link to the leader.

// router keeps this node's links to the servers, knows the leader, and chooses the route to it.
type router struct {
	env
	pending *pending.Requests
	owner   uplink.Owner
	rest    *uplink.Rest
	leading atomic.Pointer[leaderTerm] // this node's term, while it leads; see setTerm
	withLog atomic.Pointer[server]     // this node, once it runs Raft

	mu           sync.Mutex
	links        map[string]*linkRun // by the server's id
	knownLeader  peerwire.Leader
	route        pending.Route
	routeChanged chan struct{} // closed and replaced when route changes
}

// linkRun is a link, and the function that ends its goroutine.
type linkRun struct {
	*uplink.Link
	stop context.CancelFunc
}

func newRouter(e env, requests *pending.Requests, owner uplink.Owner) *router {
	rt := &router{env: e, pending: requests, owner: owner, links: make(map[string]*linkRun), routeChanged: make(chan struct{})}
	rt.rest = uplink.NewRest(rt.allLinks)
	return rt
}

// ownTerm is the route of a node that leads.
type ownTerm struct {
	pending *pending.Requests
	term    *leaderTerm
}

// Send implements pending.Route.
func (r *ownTerm) Send(p schema.Proposal) {
	r.term.Enqueue(p, func(res schema.Result, err error) {
		if err != nil {
			r.pending.Bounce(r)
			return
		}
		r.pending.Answer(p.Ask, res)
	})
}

// leader returns the leader that this node knows. Without one, the id is empty.
func (rt *router) leader() peerwire.Leader {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	if rt.hasSteppedDown() {
		return peerwire.Leader{Term: rt.knownLeader.Term}
	}
	return rt.knownLeader
}

// hasSteppedDown reports whether this node is an agent, and the server that it knows as the leader says
// otherwise. Without a majority, no new leader would ever tell the agent. The caller holds rt.mu.
func (rt *router) hasSteppedDown() bool {
	l := rt.links[rt.knownLeader.ID]
	return rt.cfg.Agent && l != nil && l.DeniesLeading()
}

// setLeader records a leader, routes commands to it, and reports whether anything has changed. It ignores
// leaders of earlier terms: every server tells an agent the leader, and some of these messages may be late.
func (rt *router) setLeader(p peerwire.Leader) (changed bool) {
	rt.mu.Lock()
	if rt.knownLeader == p || p.Term < rt.knownLeader.Term {
		rt.mu.Unlock()
		return false
	}
	rt.knownLeader = p
	rt.mu.Unlock()
	rt.log.Info("leader", "id", p.ID, "addr", p.Addr, "term", p.Term)
	rt.reroute()
	return true
}

// setTerm routes commands to this node's own term. With nil, the node no longer leads.
func (rt *router) setTerm(lead *leaderTerm) {
	rt.leading.Store(lead)
	rt.reroute()
}

// reroute sets the route for commands: to this node's own term, or over the link to the
// leader's node. If there is neither, the commands wait.
func (rt *router) reroute() {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	var r pending.Route
	lead := rt.leading.Load()
	l := rt.links[rt.knownLeader.ID]
	own, isOwn := rt.route.(*ownTerm)
	switch {
	case lead != nil && isOwn && own.term == lead:
		r = own
	case lead != nil:
		r = &ownTerm{pending: rt.pending, term: lead}
	case rt.knownLeader.ID != rt.self.id && l != nil && l.Up() && !rt.hasSteppedDown():
		r = l.Link
	}
	if r == rt.route {
		return
	}
	rt.route = r
	close(rt.routeChanged)
	rt.routeChanged = make(chan struct{})
	rt.pending.SetRoute(r)
}

// leaderLink returns the link to the leader's node, or nil if this node leads or is not
// connected to the leader.
func (rt *router) leaderLink() *uplink.Link {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	if l := rt.links[rt.knownLeader.ID]; l != nil && l.Up() && !rt.hasSteppedDown() {
		return l.Link
	}
	return nil
}

// noLeader returns errNoLeader, with the number of voters that can be reached. Only a server of a cluster
// knows the voters, so any other node compares with no total once it reaches some server.
func (rt *router) noLeader() error {
	up, all := rt.reachable()
	var voters map[string]bool
	if srv := rt.withLog.Load(); srv != nil {
		voters = srv.voterIDs(rt.life.Context())
	}
	switch {
	case all == 0:
		return fmt.Errorf("%w: no servers reachable", errNoLeader)
	case len(voters) == 0 && up > 0:
		return fmt.Errorf("%w: servers are reachable, but no majority of voters follows one", errNoLeader)
	case len(voters) == 0:
		return fmt.Errorf("%w: 0 of %d servers reachable", errNoLeader, all)
	}
	up = 0
	for id := range voters {
		if rt.isConnected(id) {
			up++
		}
	}
	return fmt.Errorf("%w: %d of %d servers with a vote reachable", errNoLeader, up, len(voters))
}

// reachable counts the servers that this node is connected to. If this node is a server, it
// counts itself, too.
func (rt *router) reachable() (up, all int) {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	if !rt.cfg.Agent {
		up, all = 1, 1
	}
	for _, l := range rt.links {
		all++
		if l.Up() {
			up++
		}
	}
	return up, all
}

// syncLinks starts and ends links, so that there is one to each of the other servers.
func (rt *router) syncLinks(servers map[string]string) {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	for id, addr := range servers {
		if id == rt.self.id {
			continue
		}
		if l := rt.links[id]; l != nil {
			l.SetAddr(addr)
			continue
		}
		ctx, cancel := context.WithCancel(rt.life.Context())
		l := &linkRun{Link: uplink.New(rt.owner, rt.rest, rt.log, id, addr), stop: cancel}
		rt.links[id] = l
		rt.life.Run(func() { l.Run(ctx) })
	}
	for id, l := range rt.links {
		if _, ok := servers[id]; !ok {
			l.stop()
			delete(rt.links, id)
		}
	}
}

// link returns the link to a server, or nil. The link may be down.
func (rt *router) link(id string) *uplink.Link {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	if l := rt.links[id]; l != nil {
		return l.Link
	}
	return nil
}

// allLinks returns the links to all servers, including those that are down.
func (rt *router) allLinks() []*uplink.Link {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	list := make([]*uplink.Link, 0, len(rt.links))
	for _, l := range rt.links {
		list = append(list, l.Link)
	}
	return list
}

// linkTo returns the link to the server with this id, or nil.
func (rt *router) linkTo(id string) *uplink.Link {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	if l := rt.links[id]; l != nil {
		return l.Link
	}
	return nil
}

// leaderCluster returns the id of the leader's cluster. The id is empty if this node has never been connected
// to the leader, or only before the cluster was formed. A link that is down counts too: the node may have
// holds of that cluster, and must not take a new one for it.
func (rt *router) leaderCluster() string {
	l := rt.link(rt.leader().ID)
	if l == nil {
		return ""
	}
	return l.Cluster()
}

// isConnected reports whether this node is connected to the server with this id, or is that server itself.
func (rt *router) isConnected(id string) bool {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	l := rt.links[id]
	return id == rt.self.id || l != nil && l.Up()
}

// deadServers returns the names of the servers whose process is known to have ended, and has not been
// restarted yet as far as this node can tell.
func (rt *router) deadServers() map[string]bool {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	dead := make(map[string]bool)
	for _, l := range rt.links {
		if name := l.NameIfDead(); name != "" {
			dead[name] = true
		}
	}
	return dead
}

// leaderChanged returns a channel that is closed when this node's route to the leader changes: there is
// another leader, or the connection to it has opened or ended.
func (rt *router) leaderChanged() <-chan struct{} {
	rt.mu.Lock()
	defer rt.mu.Unlock()
	return rt.routeChanged
}

// untilLeaderChanges returns a context that also ends when this node's route to the leader changes.
func (rt *router) untilLeaderChanges(parent context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(parent)
	changed := rt.leaderChanged()
	rt.life.Run(func() {
		select {
		case <-changed:
			cancel()
		case <-ctx.Done():
		}
	})
	return ctx, cancel
}

// callLeader runs the function call until it succeeds. If this node leads, call gets the node's present
// term as own. Otherwise own is nil, and call gets the link to the leader as other.
//
// A finalError or peerwire.ErrGarbage (an undecodable answer) is returned immediately. After any other
// error, callLeader retries as soon as the route to the leader changes, or after pending.ResendPause on the same route.
// If there has been no leader for longer than Config.NoLeaderGrace, it gives up with errNoLeader.
func (rt *router) callLeader(ctx context.Context, call func(own *leaderTerm, other *uplink.Link) error) error {
	for {
		changed := rt.leaderChanged()
		var err error = errNoLeader
		if own, other := rt.leading.Load(), rt.leaderLink(); own != nil || other != nil {
			err = call(own, other)
		}
		var final finalError
		switch {
		case errors.As(err, &final):
			return final.error
		case err == nil, errors.Is(err, peerwire.ErrGarbage):
			return err
		}
		if err := rt.awaitLeader(ctx, changed, err); err != nil {
			return err
		}
	}
}

// finalError is an error that callLeader returns at once: another leader would answer the same.
type finalError struct{ error }

// finalIfAnswered marks err as final if it is the other node's answer (a uplink.RemoteError), so that
// callLeader retries only if no answer came.
func finalIfAnswered(err error) error {
	var remote uplink.RemoteError
	if errors.As(err, &remote) {
		return finalError{err}
	}
	return err
}

// awaitLeader waits until another try may succeed. err is the error of the last try.
func (rt *router) awaitLeader(ctx context.Context, changed <-chan struct{}, err error) error {
	pause, leaderless := pending.ResendPause, rt.pending.Leaderless()
	if leaderless > rt.cfg.NoLeaderGrace {
		return rt.noLeader()
	}
	if leaderless > 0 { // only a new route helps, and thousands of callers may wait for it
		pause += rt.cfg.NoLeaderGrace - leaderless
	}
	t := time.NewTimer(pause)
	defer t.Stop()
	select {
	case <-changed:
	case <-t.C:
	case <-rt.life.Context().Done():
		return clientport.ErrClosed
	case <-ctx.Done():
		return fmt.Errorf("%w (%w)", context.Cause(ctx), err)
	}
	return nil
}

// askServer sends an agent's question to the leader's node and returns the answer.
func (rt *router) askServer(ctx context.Context, method byte, payload []byte) (answer []byte, err error) {
	err = rt.callLeader(ctx, func(_ *leaderTerm, leader *uplink.Link) (err error) {
		answer, err = leader.Ask(ctx, method, payload)
		return finalIfAnswered(err)
	})
	return answer, err
}
