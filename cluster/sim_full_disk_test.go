package cluster

import (
	"context"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/raftstore"
	"github.com/lockerd/lockerd/fsm/schema"
)

// TestWaiterKeepsItsPlaceWhileDisksAreFull stops the node of a waiter while all disks are nearly
// full. The client asks again at another node, and keeps its place in the queue. The holder may
// ask again, too. All other requests for locks are refused.
func TestWaiterKeepsItsPlaceWhileDisksAreFull(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := newChaos(t, 1, 3, 1)
		defer c.close()
		ctx, cancel := context.WithTimeout(context.Background(), time.Hour)
		defer cancel()
		lead := c.leader()
		ask := func(n *Node, a schema.Acquire, want schema.Code) (schema.Result, <-chan schema.Event) {
			t.Helper()
			told := make(chan schema.Event, 4)
			_, res, err := n.Acquire(ctx, a, func(e schema.Event) { told <- e })
			if err != nil || res.Code != want {
				t.Errorf("%+v: got %+v, %v; want %v", a, res, err, want)
			}
			return res, told
		}
		amy := schema.Acquire{Owner: "amy", Locks: []string{"a"}, Block: true}
		bob := schema.Acquire{Owner: "bob", Locks: []string{"a"}, Block: true}
		held, _ := ask(lead, amy, schema.Granted)
		first, _ := ask(c.nodes["agent1"], bob, schema.Queued)
		ask(lead, schema.Acquire{Owner: "carl", Locks: []string{"a"}, Block: true}, schema.Queued)
		for _, n := range c.nodes {
			if n.server != nil {
				n.server.diskWatch.Space.Set(0, true)
			}
		}
		time.Sleep(2 * raftstore.HandOverTime) // until the leader knows that no other server has space
		c.kill("agent1")

		again, told := ask(lead, bob, schema.Queued)
		if again.Ticket != first.Ticket {
			t.Errorf("got ticket %d, want %d as before", again.Ticket, first.Ticket)
		}
		if res, _ := ask(lead, amy, schema.Granted); res.Fence != held.Fence {
			t.Errorf("got fence %d, want %d as before", res.Fence, held.Fence)
		}
		ask(lead, schema.Acquire{Owner: "dan", Locks: []string{"a"}, Block: true}, schema.Refused)
		ask(lead, schema.Acquire{Owner: "bob", Locks: []string{"a", "b"}, Block: true}, schema.Refused)
		ask(lead, schema.Acquire{Owner: "bob", Locks: []string{"b"}}, schema.Refused)

		if res, err := lead.Submit(ctx, schema.Release{Fence: held.Fence}); err != nil || res.Code != schema.Done {
			t.Fatalf("release: got %+v, %v; want done", res, err)
		}
		select {
		case e := <-told:
			if e.Kind != schema.EventGranted {
				t.Errorf("got event %+v, want the grant", e)
			}
		case <-time.After(time.Minute):
			t.Error("the first waiter did not get the lock")
		}
	})
}
