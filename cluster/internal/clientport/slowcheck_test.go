package clientport

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/lockerd/lockerd/cluster/internal/access"
	"github.com/lockerd/lockerd/cluster/internal/nodetest"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/conn/keys"
	"github.com/lockerd/lockerd/internal/test/pipenet"
	"github.com/lockerd/lockerd/transport"
)

// askedNode lists the requests that reach the table.
type askedNode struct {
	*nodetest.Node
	asked []schema.Acquire
}

func (n *askedNode) Acquire(ctx context.Context, a schema.Acquire, notify func(schema.Event)) (Claim, schema.Result, error) {
	n.asked = append(n.asked, a)
	return n.Node.Acquire(ctx, a, notify)
}

// askDuringElection sends the settings and a LOCK to a node whose check of the owner takes three seconds. After one
// second, the client acts. The result lists the requests that have reached the table.
func askDuringElection(t *testing.T, settings string, act func(client io.WriteCloser)) (asked []schema.Acquire) {
	synctest.Test(t, func(t *testing.T) {
		n := &askedNode{Node: nodetest.New(t)}
		holds := func(context.Context, access.HoldQuery) ([]access.Hold, error) {
			time.Sleep(3 * time.Second)
			return nil, nil
		}
		control, err := access.New(t.Context(), access.Config{Plaintext: "any"}, keys.Identity{}, access.Cluster{Submit: n.Submit, Holds: holds}, hclog.NewNullLogger())
		must(t, err)
		network := pipenet.New()
		ln, err := network.Listen("node:1")
		must(t, err)
		defer ln.Close()
		near, err := network.Dial(t.Context(), "client:1", "node:1")
		must(t, err)
		far, err := ln.Accept()
		must(t, err)
		over := make(chan struct{})
		go func() {
			defer close(over)
			newSession(t.Context(), far, n, &Config{Access: control, Idle: time.Minute, WriteTimeout: time.Minute}).serve()
		}()
		io.WriteString(near, "proto 2\n")
		_, err = bufio.NewReader(near).ReadString('\n')
		must(t, err)
		io.WriteString(near, "user ann\nhostname w1\npid 7\nlocks a\nblock 1\n"+settings+"LOCK\n")
		time.Sleep(time.Second)
		act(near)
		time.Sleep(5 * time.Second)
		near.Close()
		<-over
		asked = n.asked
	})
	return asked
}

var scriptsRequest = fmt.Sprintf("request %x\n", transport.RequestOfProcess(7, 0, "", []string{"a"}))

func TestRequestGrowsOlderWhileItIsChecked(t *testing.T) {
	asked := askDuringElection(t, scriptsRequest+"newest 1\nage 2\ncall 1 2000 0\n", func(io.WriteCloser) {})
	if len(asked) != 1 || asked[0].Age != 5000 || asked[0].Call.Age != 5000 {
		t.Errorf("got %+v, want one request whose ages are 5 s", asked)
	}
}

func TestAbandonedRequestOfAScriptIsDropped(t *testing.T) {
	for name, c := range map[string]struct {
		settings, lastWords string
		reachesTable        bool
	}{
		"a script":                   {scriptsRequest, "", false},
		"a script that has given up": {scriptsRequest, transport.TimeoutSetting + "CANCEL\n", true},
		"a client without an id":     {"", "", true}, // it may have closed only its sending side
	} {
		asked := askDuringElection(t, c.settings, func(client io.WriteCloser) {
			io.WriteString(client, c.lastWords)
			client.Close()
		})
		if got := len(asked) > 0; got != c.reachesTable {
			t.Errorf("%s: the request has reached the table: %v, want %v", name, got, c.reachesTable)
		}
	}
}
