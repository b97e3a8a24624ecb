package adminhttp

import (
	"bytes"
	"context"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/feed"
	"github.com/lockerd/lockerd/cluster/internal/nodetest"
	"github.com/lockerd/lockerd/fsm/schema"
)

// logFake is a node whose answers repeat no name from the request. Its orders close at once.
type logFake struct{ *adminFake }

func (n logFake) Transfer(context.Context, string) (string, error) { return "n2", n.Failure() }

func (logFake) FollowOrder(context.Context, uint64, string) (api.OrderInfo, error) {
	return api.OrderInfo{State: schema.OrderClosed.String()}, nil
}

func TestLongUserTextIsCutInTheLog(t *testing.T) {
	t.Parallel()
	// LONG is too long for any field. NAME is the longest name that all fields accept.
	fill := strings.NewReplacer("LONG", strings.Repeat("x", 50<<10), "NAME", strings.Repeat("x", maxServerName))
	for _, c := range []struct{ path, body, refusal, want string }{
		{"/v1/orders", `{"action":"LONG","nodes":["LONG","LONG"]}`, "", "order opened"},
		{"/v1/orders", `{"action":"freeze","all":true}`, "no action LONG", "order refused"},
		{"/v1/orders/thaw", `{"action":"LONG","node":"LONG"}`, "", "thaw:"},
		{"/v1/orders/thaw", `{"id":1}`, "order 1 is a freeze, not a LONG", "thaw refused"},
		{"/v1/transfer", `{"to":"NAME"}`, "no server LONG", "transfer:"},
		{"/v1/remove", `{"node":"NAME"}`, "no server LONG", "remove:"},
		{"/v1/break", `{"locks":["NAME"],"by":"NAME"}`, "", "break:"},
		{"/v1/break", `{"locks":["LONG"],"by":"LONG"}`, "", "break:"},
		{"/v1/pause", `{"scope":"lock","name":"NAME"}`, "", "pause:"},
	} {
		n := logFake{&adminFake{Node: nodetest.New(t), events: feed.New()}}
		n.Apply(schema.Acquire{Owner: fill.Replace("NAME"), Locks: []string{fill.Replace("NAME")}}, nil)
		if c.refusal != "" {
			n.SetFailure(Refusal(fill.Replace(c.refusal)))
		}
		log := logOfRequest(t, n, c.path, fill.Replace(c.body))
		if !bytes.Contains(log, []byte(c.want)) || bytes.Contains(log, []byte(fill.Replace("NAME"))) {
			t.Errorf("%s %s: logged %d bytes: %.2000s\nwant %q and only excerpts", c.path, c.body, len(log), log, c.want)
		}
	}
}

// logOfRequest sends a request over the admin socket of a node, and returns the node's log.
func logOfRequest(t *testing.T, n Node, path, body string) []byte {
	t.Helper()
	dir := t.TempDir()
	out, err := os.Create(filepath.Join(dir, "log"))
	nodetest.Must(t, err)
	defer out.Close()
	ln, err := Listen(filepath.Join(dir, "admin"))
	nodetest.Must(t, err)
	defer ln.Close()
	s := New(n, nil, hclog.New(&hclog.LoggerOptions{Output: out}))
	defer s.Close()
	go s.Serve(ln)
	web := http.Client{Transport: &http.Transport{DisableKeepAlives: true, DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", ln.Addr().String())
	}}}
	resp, err := web.Post("http://lockerd"+path, "application/json", strings.NewReader(body))
	nodetest.Must(t, err)
	resp.Body.Close()
	log, err := os.ReadFile(out.Name())
	nodetest.Must(t, err)
	return log
}
