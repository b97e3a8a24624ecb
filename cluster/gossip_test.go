package cluster

import (
	"context"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/test/testenv"
)

// TestNodeRefusesNamesTooLongForGossip gives a node names that do not fit into a gossip
// message. The node refuses to start.
func TestNodeRefusesNamesTooLongForGossip(t *testing.T) {
	f := newFarm(t, 1)
	c := f.confs[0]
	c.Name, c.Advertise = strings.Repeat("n", 255), strings.Repeat("a", 200)+".localhost"
	c.DataDir = t.TempDir()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	c.PeerListener, c.Gossip = ln, testenv.FreeAddress(t)
	if n, err := Open(t.Context(), c); err == nil || !strings.Contains(err.Error(), "give a shorter --name or --advertise") {
		t.Errorf("got error %v, want advice to give shorter names", err)
		if n != nil {
			_ = n.Close(context.Background())
		}
	}
}

// TestAgentRetriesItsJoinAddresses starts an agent before any address in its Join list
// answers. The agent keeps trying, and joins as soon as one of the addresses answers.
func TestAgentRetriesItsJoinAddresses(t *testing.T) {
	f := newFarm(t, 1)
	late := testenv.FreeAddress(t)
	agent, err := Open(t.Context(), Config{
		Name: "agent", Agent: true, Join: []string{"no-such-host.invalid:1754", late}, Gossip: testenv.FreeAddress(t), PidstatPort: -1, Logger: testLogger("agent"),
	})
	if err != nil {
		t.Fatal(err)
	}
	defer agent.Close(context.Background())
	if err := f.nodes[0].Close(context.Background()); err != nil {
		t.Fatal(err)
	}
	f.confs[0].Gossip = late
	f.start(0)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	for agent.Ready(ctx) != nil {
		if ctx.Err() != nil {
			t.Fatal("the agent has not joined after a minute")
		}
		time.Sleep(10 * time.Millisecond)
	}
}
