package peers

import (
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/nodetest"
	"github.com/lockerd/lockerd/cluster/internal/peerwire"
	"github.com/lockerd/lockerd/fsm/schema"
)

func TestSetFollowsARestartedNodeAndThenForgetsIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		set := NewSet()
		connect := func() *Peer {
			conn, _ := net.Pipe()
			p := newPeer(server{}, set, conn)
			p.Hello = peerwire.Hello{ID: "a", Agent: true}
			nodetest.Must(t, set.add(p))
			return p
		}
		old, restarted := connect(), connect()
		set.noteConnected(old, 1)
		set.noteConnected(restarted, 2)
		if set.Of(1) != nil || set.Of(2) != restarted {
			t.Error("the new incarnation has not replaced the old one")
		}
		set.remove(old)
		set.remove(restarted)
		time.Sleep(departureKept + time.Second)
		set.Forget(nil)
		if n := len(set.all) + len(set.byIncarnation) + len(set.lastContact) + len(set.latest) + len(set.departed); n > 0 {
			t.Errorf("the set still has %d records", n)
		}
	})
}

func TestDeposedLeaderPassesOnNoFenceOfItsSuccessor(t *testing.T) {
	set, deposed := NewSet(), false
	grant := func(f schema.Fence) { set.Push(uint64(f), []schema.Event{{Kind: schema.EventGranted, Fence: f}}) }
	grant(4) // as a follower
	set.BeginTerm(4, func() bool { return !deposed })
	set.SetLeading(true)
	grant(5)
	deposed = true
	grant(6)
	if set.fence != 5 {
		t.Errorf("the marks have the fence %d, want 5", set.fence)
	}
}
