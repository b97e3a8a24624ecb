package clientport

import (
	"context"
	"fmt"
	"io"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/lockerd/lockerd/cluster/internal/access"
	"github.com/lockerd/lockerd/cluster/internal/nodetest"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/conn/keys"
)

// The job is killed, and only its container keeps the lock.
func TestStatedNameCannotSayThatTheWorkOfAProvenUserHasEnded(t *testing.T) {
	id, process := schema.RequestID{1}, schema.Process{Host: "w1", PID: 7}
	for _, c := range []struct{ settings, answer, holder string }{
		{"outside 2", "prove your name", "ann"},
		{"synced 1 b/1", "prove your name", "ann"},
		{"outside 2\nprocesses web", "locked 1", "ann"},
		{"warning 2\nprocesses forged", "prove your name", "ann"},
		{"processes forged", "prove your name", "ann"},
		{"sign_off 1", "prove your name", "ann"},
		{fmt.Sprintf("warning 2\nprocesses true\nrequest %x", id[:]), "locked 1", "ann"},
		{fmt.Sprintf("outside 2\nrequest %x", id[:]), "locked 1", ""},
	} {
		n := nodetest.New(t)
		n.Apply(schema.UseFormat{Format: schema.LatestFormat}, nil)
		fence := n.Apply(schema.Acquire{Owner: "ann", ID: id, Locks: []string{"a"}, Process: process, Autounlock: true, Proven: true}, nil).Fence
		n.Apply(schema.NoteOutside{Owner: "ann", Fence: fence, Turn: 1, Text: "db"}, nil)
		n.Apply(schema.ProcessGone{Process: process, Fences: []schema.Fence{fence}}, nil)

		holds := func(context.Context, access.HoldQuery) ([]access.Hold, error) {
			return []access.Hold{{Fence: fence, Owner: "ann", Locks: []string{"a"}, Proven: true, ID: id}}, nil
		}
		control, err := access.New(t.Context(), access.Config{Plaintext: "any"}, keys.Identity{}, access.Cluster{Submit: n.Submit, Holds: holds}, hclog.NewNullLogger())
		must(t, err)
		near, far := net.Pipe() // no kernel names its user
		go newSession(t.Context(), far, n, &Config{Access: control, Idle: time.Minute, WriteTimeout: time.Minute}).serve()
		go fmt.Fprintf(near, "proto 2\nuser ann\nlocks a\nfence %d\n%s\nKEPT_BY\nEOF\n", fence, c.settings)
		answer, err := io.ReadAll(near)
		must(t, err)
		if !strings.Contains(string(answer), c.answer) || n.Holder("a") != c.holder {
			t.Errorf("%q: got %q and the holder %q; want %q and %q", c.settings, answer, n.Holder("a"), c.answer, c.holder)
		}
	}
}
