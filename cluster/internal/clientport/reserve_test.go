package clientport

import (
	"context"
	"fmt"
	"io"
	"net"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/lockerd/lockerd/cluster/internal/access"
	"github.com/lockerd/lockerd/cluster/internal/nodetest"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/conn/keys"
)

func TestOwnReservationCanOnlyBeEndedAfterARestore(t *testing.T) {
	seal := schema.Seal{1}
	n := nodetest.New(t)
	n.Apply(schema.UseFormat{Format: schema.LatestFormat}, nil)
	fence := n.Apply(schema.Acquire{Owner: "ann", Locks: []string{"a"}, Extras: schema.Extras{Terms: &schema.Terms{Ticket: schema.Ticket{Seal: seal}}}}, nil).Fence
	n.Apply(schema.Reserve{Ticket: schema.Ticket{Fence: fence, Seal: seal}}, nil)
	n.Recover()

	var caller access.Caller
	holds := func(context.Context, access.HoldQuery) ([]access.Hold, error) {
		return []access.Hold{{Fence: fence, User: caller.User, Locks: []string{"a"}, Proven: true, TicketSeal: seal}}, nil
	}
	control, err := access.New(t.Context(), access.Config{Plaintext: "any"}, keys.Identity{}, access.Cluster{Submit: n.Submit, Holds: holds}, hclog.NewNullLogger())
	must(t, err)
	listener, err := net.Listen("unix", filepath.Join(t.TempDir(), "s"))
	must(t, err)
	defer listener.Close()
	for _, c := range []struct{ request, answer, holder string }{
		{"RESERVE", fmt.Sprint("fence ", fence), "ann"},
		{fmt.Sprintf("fence %d\ntimeout 60\nEXTEND", fence), "was restored", "ann"},
		{fmt.Sprintf("fence %d\nUNRESERVE", fence), "locked 0", ""},
	} {
		near, err := net.Dial("unix", listener.Addr().String())
		must(t, err)
		far, err := listener.Accept()
		must(t, err)
		caller = control.ClientOf(far).Claiming("ann")
		if !caller.IsProven() {
			t.Skip("this system does not name the user of a socket")
		}
		go newSession(t.Context(), far, n, &Config{Access: control, Idle: time.Minute, WriteTimeout: time.Minute}).serve()
		fmt.Fprintf(near, "proto 2\nuser %s\nlocks a\n%s\nEOF\n", caller.User, c.request)
		answer, err := io.ReadAll(near)
		near.Close()
		must(t, err)
		if !strings.Contains(string(answer), c.answer) || n.Holder("a") != c.holder {
			t.Errorf("%q: got %q and the holder %q; want %q and %q", c.request, answer, n.Holder("a"), c.answer, c.holder)
		}
	}
}
