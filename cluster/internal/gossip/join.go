package gossip

import (
	"fmt"
	"math/rand/v2"
	"net"
	"slices"
	"strings"
	"time"
)

const (
	// joinEvery is the initial delay between two attempts to find the cluster or its lost servers.
	// Each wait is random, between 0.5 and 1.5 times the delay. The delay doubles up to
	// rejoinEvery, because a successful attempt is costly: both nodes exchange all that they know,
	// which takes 41 ms with 3,000 members.
	joinEvery   = 500 * time.Millisecond
	rejoinEvery = time.Minute

	// aloneEvery is the largest delay for a node that knows no other server, and
	// for a server that has no cluster yet.
	aloneEvery = 10 * time.Second

	// lookEvery is how often a node checks whether servers are missing.
	lookEvery = 5 * time.Second

	// joinWarn is how long a search may take before the node logs a warning.
	joinWarn = 2 * time.Second
)

// checkJoin refuses join addresses that can never work. It accepts host names that do not
// resolve yet, because they may resolve later.
func (g *Gossip) checkJoin() error {
	for _, a := range g.Join {
		if _, _, err := net.SplitHostPort(a); err != nil {
			return fmt.Errorf("--join %s: %w (give HOST:PORT of another node's gossip port)", a, err)
		}
	}
	return nil
}

// keepJoined looks for the cluster, and for its lost servers: those that are in Raft's configuration,
// but not alive in gossip. memberlist forgets dead members, so without keepJoined neither side would
// look for the other after a long network partition.
func (g *Gossip) keepJoined() {
	wait, began, warned := joinEvery, time.Now(), false
	for {
		g.forgetServers()
		g.joinMoved()
		to, _ := g.toJoin()
		if len(to) == 0 {
			wait, began = joinEvery, time.Now()
		}
		all, err := g.joinRound(to)
		alone := all && g.alone()
		if alone {
			signal(g.joinFailed)
		}
		switch {
		case alone && !warned && time.Since(began) > joinWarn:
			warned = true
			g.log.Warn("no other node answers at the addresses of --join, or the nodes there have another key; will retry", "join", g.Join, "error", inOneLine(err))
		case warned && !alone:
			warned = false
			g.log.Info("other nodes found", "members", g.list.Load().NumMembers())
		}
		next := lookEvery
		if len(to) > 0 {
			next = wait/2 + rand.N(wait)
			longest := rejoinEvery
			if all {
				longest = aloneEvery
			}
			wait = min(2*wait, longest)
		}
		select {
		case <-g.Context.Done():
			return
		case <-g.joinNow:
			for _, addr := range g.Join {
				_, _ = g.list.Load().Join([]string{addr}) // the next round reports if none answers
			}
		case <-time.After(next):
		}
	}
}

// joinRound joins the addresses in random order, until no more are needed. It returns toJoin's second
// result after the last attempt, or false without addresses. The error is that of the last failed attempt.
func (g *Gossip) joinRound(addrs []string) (all bool, lastErr error) {
	for _, i := range rand.Perm(len(addrs)) {
		_, err := g.list.Load().Join(addrs[i : i+1])
		if err != nil {
			lastErr = err
		}
		var left []string
		left, all = g.toJoin()
		// One answer is usually enough, because that node knows the rest of its cluster.
		if err == nil && !all || len(left) == 0 || g.Context.Err() != nil {
			break
		}
	}
	return all, lastErr
}

// joinMoved joins each lost server whose advertised name has a new address. Such a server may be unable
// to find the others: the first server of a cluster often has no --join.
func (g *Gossip) joinMoved() {
	if g.Agent {
		return
	}
	for _, id := range g.ServerIDs() {
		g.mu.Lock()
		_, alive := g.members[id]
		name := hostOf(g.lastAddr[id])
		old, port, err := net.SplitHostPort(g.lastGossip[id])
		g.mu.Unlock()
		if alive || err != nil || name == "" || net.ParseIP(name) != nil {
			continue
		}
		ips, _ := g.addresses.lookup(name) // after an error, the next round tries again
		if ip := usableByOthers(slices.DeleteFunc(ips, net.ParseIP(old).Equal)); ip != nil {
			_, _ = g.list.Load().Join([]string{net.JoinHostPort(ip.String(), port)})
		}
	}
}

// JoinNow makes the node exchange its list of members with all addresses of --join.
func (g *Gossip) JoinNow() { signal(g.joinNow) }

// inOneLine returns the text of a memberlist error on one line. The original text has a line
// for each address.
func inOneLine(err error) string {
	if err == nil {
		return ""
	}
	return strings.Join(strings.Fields(err.Error()), " ")
}

// alone reports whether this node knows no server but itself.
func (g *Gossip) alone() bool {
	return !slices.ContainsFunc(g.Servers(), func(m Member) bool { return m.ID != g.ID })
}

// toJoin returns the gossip addresses that keepJoined should join now. A node that knows no
// other server joins the addresses of --join. So does a server that has no cluster yet. Any
// other server joins the addresses of the lost servers. If it lacks one of these addresses, it adds
// the addresses of --join. An agent does not look for lost servers, because the servers do that.
//
// The second result tells the caller to try every address, even after one has answered. If each
// new server stopped at its first answer, the servers might find each other only in pairs, and each
// pair would wait for the rest.
func (g *Gossip) toJoin() (addrs []string, all bool) {
	if g.alone() || !g.Agent && g.Cluster() == "" {
		return g.Join, len(g.Join) > 0
	}
	if g.Agent {
		return nil, false
	}
	here := make(map[string]bool)
	for _, m := range g.Servers() {
		here[m.ID] = true
	}
	servers := g.ServerIDs()
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, id := range servers {
		switch at := g.lastGossip[id]; {
		case here[id] || id == g.ID:
		case at != "":
			addrs = append(addrs, at)
		default:
			addrs = append(addrs, g.Join...) // address unknown: the server was lost before this process started
		}
	}
	slices.Sort(addrs)
	return slices.Compact(addrs), false
}
