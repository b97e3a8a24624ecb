package peers

import (
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/nodetest"
	"github.com/lockerd/lockerd/cluster/internal/peerwire"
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
