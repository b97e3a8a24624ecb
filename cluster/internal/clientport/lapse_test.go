package clientport

import (
	"context"
	"fmt"
	"io"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/access"
	"github.com/lockerd/lockerd/cluster/internal/nodetest"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/conn/keys"
	"github.com/lockerd/lockerd/internal/conn/keys/keystest"
)

// fileNode is a node whose only client has a token file of the user ann. A LOCK revokes that file on its way to the table.
type fileNode struct {
	*nodetest.Node
	t                 *testing.T
	control           *access.Control
	token             keys.Token
	creds             *keys.Credentials
	revoked, noLeader atomic.Bool
}

func newFileNode(t *testing.T) *fileNode {
	n, key := &fileNode{Node: nodetest.New(t), t: t}, keys.New()
	n.Apply(schema.UseFormat{Format: schema.LatestFormat}, nil)
	cluster := access.Cluster{
		Holds: func(_ context.Context, q access.HoldQuery) (list []access.Hold, _ error) {
			n.View(func(m *fsm.View) { list = q.Answer(m, m.Now()) })
			return list, nil
		},
		Token: func(context.Context, access.TokenQuery) (bool, error) { return n.revoked.Swap(true), nil },
		TokenFiles: func(context.Context, keys.TokenID) ([]api.TokenFile, error) {
			switch {
			case n.noLeader.Load():
				return nil, context.DeadlineExceeded
			case n.revoked.Load():
				return []api.TokenFile{{State: api.TokenRevoked}}, nil
			}
			return []api.TokenFile{{State: api.TokenValid}}, nil
		},
	}
	token, files := keystest.TokenFile(t, "client", "ann", time.Now().Add(time.Hour), key)
	creds, err := keys.Load(files, keys.Identity{})
	must(t, err)
	n.control, err = access.New(t.Context(), access.Config{KeyFile: keystest.File(t, keys.Server, key)}, keys.Identity{}, cluster, hclog.NewNullLogger())
	must(t, err)
	n.token, n.creds = token, creds
	return n
}

func (n *fileNode) Acquire(ctx context.Context, a schema.Acquire, notify func(schema.Event)) (Claim, schema.Result, error) {
	if err := n.control.Revoke(ctx, n.token.ID); err != nil {
		return nil, schema.Result{}, err
	}
	return n.Node.Acquire(ctx, a, notify)
}

func (n *fileNode) open(request string) net.Conn {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	must(n.t, err)
	defer l.Close()
	near, err := net.Dial("tcp", l.Addr().String())
	must(n.t, err)
	n.t.Cleanup(func() { near.Close() })
	must(n.t, near.SetDeadline(time.Now().Add(time.Minute)))
	far, err := l.Accept()
	must(n.t, err)
	go newSession(n.t.Context(), n.control.ClientPort().Secure(far), n, &Config{Access: n.control, Idle: time.Hour, WriteTimeout: time.Minute}).serve()
	conn, err := n.creds.Connect(n.t.Context(), near, keys.Agent)
	must(n.t, err)
	_, err = io.WriteString(conn, "proto 2\nlocks a\n"+request+"\n")
	must(n.t, err)
	return conn
}

func (n *fileNode) expect(want, format string, args ...any) {
	n.t.Helper()
	request := fmt.Sprintf(format, args...)
	if got, err := io.ReadAll(n.open(request + "\nEOF")); !strings.Contains(string(got), want) {
		n.t.Errorf("%q: got %q, %v; want %q", request, got, err, want)
	}
}

func TestRevocationOvertakesALock(t *testing.T) {
	n := newFileNode(t)
	n.expect("is revoked", "user ann\nrequest %032x\nLOCK", 1)
	if holder := n.Holder("a"); holder != "" {
		t.Errorf("%s holds the lock", holder)
	}
}

func TestRevokedFileFollowsAndJudgesOnlyItsOwnRun(t *testing.T) {
	id, process := schema.RequestID{15: 1}, schema.Process{Host: "h1", PID: 7}
	for name, a := range map[string]schema.Acquire{
		"in the history": {Extras: schema.Extras{Record: true}},
		"only a result":  {Call: schema.Call{Name: "job", Digest: 1}},
	} {
		t.Run(name, func(t *testing.T) {
			n := newFileNode(t)
			n.revoked.Store(true)
			a.Owner, a.ID, a.Locks, a.Process, a.Autounlock, a.Proven = "ann", id, []string{"a"}, process, true, true
			fence := n.Apply(a, nil).Fence
			const request = "user ann\nfence %d\nrequest %032x\n%s"
			n.expect("locked 1", request, fence, 1, "STATUS")
			n.expect("is revoked", request, fence, 2, "STATUS")
			n.Apply(schema.ProcessGone{Process: process, Fences: []schema.Fence{fence}}, nil)
			n.expect("error lost", request, fence, 1, "STATUS")
			n.expect("error lost", request, fence, 2, "exit 0\nUNLOCK")
			n.expect("error lost", request, fence, 1, "exit 3\nUNLOCK")
			if results := n.Results("a"); len(results) == 0 || results[0].Last.Exit != schema.Exited(3) {
				t.Errorf("got the results %+v, want the holder's status 3", results)
			}
		})
	}
}

func TestAnchorWithoutALeaderIsCheckedLater(t *testing.T) {
	t.Parallel()
	n := newFileNode(t)
	n.revoked.Store(true)
	n.noLeader.Store(true)
	fence := n.Apply(schema.Acquire{Owner: "bob", Locks: []string{"a"}}, nil).Fence
	conn := n.open(fmt.Sprintf("user bob\nfence %d\nhostname h1\npid 7\nANCHOR", fence))
	for got := ""; !strings.Contains(got, "anchored"); {
		b := make([]byte, 256)
		size, err := conn.Read(b)
		must(t, err)
		got += string(b[:size])
	}
	n.noLeader.Store(false)
	_, err := io.ReadAll(conn)
	must(t, err)
}
