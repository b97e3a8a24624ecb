package nemesis

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"time"

	"github.com/lockerd/lockerd/jepsen/internal/db"
)

func (e *Env) healNetwork() error {
	return each(e.Cluster.Nodes, func(n *db.Node) error { return n.Host.Heal() })
}

// separate cuts the connections between nodes of different groups.
func (e *Env) separate(groups ...[]*db.Node) error {
	for i, g := range groups {
		var others []string
		for j, o := range groups {
			if i != j {
				others = append(others, ips(o)...)
			}
		}
		if err := each(g, func(n *db.Node) error { return n.Host.Cut(others...) }); err != nil {
			return err
		}
	}
	return nil
}

func ips(nodes []*db.Node) []string {
	var all []string
	for _, n := range nodes {
		all = append(all, n.Host.IP)
	}
	return all
}

func partition(_ context.Context, e *Env, rng *rand.Rand) (string, func() error, error) {
	all := e.shuffled(rng)
	k := 1 + rng.IntN(len(all)-1)
	return fmt.Sprintf("%s | %s", namesOf(all[:k]), namesOf(all[k:])), e.healNetwork, e.separate(all[:k], all[k:])
}

// isolate disconnects the leader from the other nodes, and in half of the cases from its
// clients as well.
func isolate(ctx context.Context, e *Env, rng *rand.Rand) (string, func() error, error) {
	lead := e.leader(ctx, rng)
	others := e.allBut(lead)
	did := "leader " + lead.Name
	err := e.separate([]*db.Node{lead}, others)
	if err == nil && rng.IntN(2) == 0 {
		did += " and its clients"
		err = lead.Host.Cut(e.Cluster.ClientIPs()...)
	}
	return did, e.healNetwork, err
}

// ring cuts links so that each node reaches a different majority. With three nodes, it disconnects
// two of them from each other.
func ring(_ context.Context, e *Env, rng *rand.Rand) (string, func() error, error) {
	all := e.shuffled(rng)
	n := len(all)
	near := (n/2 + 1) / 2 // reachable neighbours on each side
	did := "each node reaches only its neighbours in the ring " + namesOf(all)
	if n == 3 {
		return all[0].Name + " | " + all[2].Name, e.healNetwork, e.separate(all[:1], all[2:])
	}
	for i, node := range all {
		var cut []string
		for j, other := range all {
			d := (i - j + n) % n
			if d > near && n-d > near {
				cut = append(cut, other.Host.IP)
			}
		}
		if err := node.Host.Cut(cut...); err != nil {
			return did, e.healNetwork, err
		}
	}
	return did, e.healNetwork, nil
}

// linkCut cuts one link: between the leader and a host of jobs, or between two servers.
func linkCut(ctx context.Context, e *Env, rng *rand.Rand) (string, func() error, error) {
	if len(e.Cluster.JobHosts) > 0 && rng.IntN(4) > 0 {
		lead, h := e.leader(ctx, rng), e.pickHost(ctx, rng)
		return lead.Name + " | " + h.Name, e.Cluster.Reconnect, h.CutFrom(lead)
	}
	one := e.pickNode(ctx, rng)
	other := e.allBut(one)[rng.IntN(len(e.Cluster.Nodes)-1)]
	return one.Name + " | " + other.Name, e.healNetwork, e.separate([]*db.Node{one}, []*db.Node{other})
}

// oneway drops all packets from the other nodes to one node, or from that node to the others.
func oneway(ctx context.Context, e *Env, rng *rand.Rand) (string, func() error, error) {
	one := e.pickNode(ctx, rng)
	others := e.allBut(one)
	if rng.IntN(2) == 0 {
		return one.Name + " is deaf", e.healNetwork, one.Host.Cut(ips(others)...)
	}
	return one.Name + " is mute", e.healNetwork, each(others, func(n *db.Node) error { return n.Host.Cut(one.Host.IP) })
}

// clientCut disconnects nodes from the clients, but not from other nodes.
func clientCut(ctx context.Context, e *Env, rng *rand.Rand) (string, func() error, error) {
	some := e.pickNodes(ctx, rng)
	return namesOf(some), e.healNetwork, each(some, func(n *db.Node) error { return n.Host.Cut(e.Cluster.ClientIPs()...) })
}

// reset makes a node answer TCP packets of clients and other nodes with resets.
func reset(ctx context.Context, e *Env, rng *rand.Rand) (string, func() error, error) {
	one := e.pickNode(ctx, rng)
	from := append(e.Cluster.ClientIPs(), ips(e.allBut(one))...)
	return one.Name, e.healNetwork, one.Host.Reset(from...)
}

// flap takes the network link of one node down, until the fault is healed.
func flap(ctx context.Context, e *Env, rng *rand.Rand) (string, func() error, error) {
	one := e.pickNode(ctx, rng)
	return "link of " + one.Name, e.healNetwork, one.Host.Unplug()
}

func loss(_ context.Context, e *Env, rng *rand.Rand) (string, func() error, error) {
	percent := 5 + rng.IntN(35)
	return fmt.Sprintf("%d%% of all packets", percent), e.healNetwork, each(e.Cluster.Nodes, func(n *db.Node) error { return n.Host.Lose(percent) })
}

func slow(ctx context.Context, e *Env, rng *rand.Rand) (string, func() error, error) {
	some := e.pickNodes(ctx, rng)
	kbit := 128 << rng.IntN(4)
	return fmt.Sprintf("%s sends %d kbit/s", namesOf(some), kbit), e.healNetwork, each(some, func(n *db.Node) error { return n.Host.Slow(kbit) })
}

// delay delays every packet of some nodes by 20 to 500 ms, and keeps the packets in order.
func delay(ctx context.Context, e *Env, rng *rand.Rand) (string, func() error, error) {
	least := time.Duration(20+rng.IntN(230)) * time.Millisecond
	return e.delayed(e.pickNodes(ctx, rng), least, 2*least, false)
}

// reorder delays each packet of some nodes by a random time, so that packets overtake each
// other.
func reorder(ctx context.Context, e *Env, rng *rand.Rand) (string, func() error, error) {
	most := time.Duration(20+rng.IntN(480)) * time.Millisecond
	return e.delayed(e.pickNodes(ctx, rng), 0, most, true)
}

func (e *Env) delayed(nodes []*db.Node, least, most time.Duration, overtake bool) (string, func() error, error) {
	heal := func() error {
		idle := each(nodes, func(n *db.Node) error {
			// The node may have been silent, or the end of the run may have cut the fault short.
			ctx, cancel := context.WithTimeout(context.Background(), injectTime)
			defer cancel()
			return db.Await(ctx, "the delay to show", func() error {
				if n.Host.Delayed() > 0 {
					return nil
				}
				conn, err := net.Dial("udp", n.Client()) // any packet will do
				if err == nil {
					_, _ = conn.Write([]byte{0})
					_ = conn.Close()
				}
				return fmt.Errorf("no packet of %s was delayed", n.Name)
			})
		})
		return errors.Join(idle, e.healNetwork())
	}
	err := each(nodes, func(n *db.Node) error { return n.Host.Delay(least, most, overtake) })
	return fmt.Sprintf("%s: each packet is delayed by %v to %v", namesOf(nodes), least, most), heal, err
}
