package adminhttp

import (
	"context"
	"io"
	"net"
	"net/http"
	"path/filepath"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/cluster/internal/nodetest"
)

// postAsAdmin sends a request over the admin socket of a fake node, whose calls fail with err.
func postAsAdmin(t *testing.T, err error, path, body string) (int, string) {
	t.Helper()
	n, s := fakeWeb(t)
	n.SetFailure(err)
	ln, err := Listen(filepath.Join(t.TempDir(), "admin"))
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	go s.Config.Serve(ln)
	web := http.Client{Transport: &http.Transport{DisableKeepAlives: true, DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "unix", ln.Addr().String())
	}}}
	resp, err := web.Post("http://lockerd"+path, "application/json", strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	answer, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Fatal(err)
	}
	return resp.StatusCode, string(answer)
}

func TestHTTPTransfer(t *testing.T) {
	for _, c := range []struct {
		body string
		fail error
		code int
		want string
	}{
		{`{"to":""}`, nil, 200, `{"leader":"n2"}`},
		{`{}`, nil, 200, `{"leader":"n2"}`},
		{`{"to":"n3"}`, nil, 200, `{"leader":"n3"}`},
		{`{"to":"n9"}`, nil, 409, `{"error":"n9 is not connected"}`},
		{`{"to":"n3"}`, nodetest.ErrFake, 503, nodetest.ErrFake.Error()},
		{`{"to":"n3","force":true}`, nil, 400, "force"},
		{`{"to":"` + strings.Repeat("n", maxServerName+1) + `"}`, nil, 400, "at most"},
		{``, nil, 400, "read the request"},
	} {
		if code, body := postAsAdmin(t, c.fail, "/v1/transfer", c.body); code != c.code || !strings.Contains(body, c.want) {
			t.Errorf("%.40s with error %v: got %d %s; want %d %s", c.body, c.fail, code, body, c.code, c.want)
		}
	}
}

func TestHTTPRemove(t *testing.T) {
	const done = `{"id":"id2","name":"n2","addr":"192.0.2.2:1753"}`
	for _, c := range []struct {
		body string
		fail error
		code int
		want string
	}{
		{`{"node":"n2"}`, nil, 200, done},
		{`{"node":"n2","force":false}`, nil, 200, done},
		{`{"node":"n1"}`, nil, 409, `{"error":"n1 is needed"}`},
		{`{"node":"n1","force":true}`, nil, 200, `"name":"n1"`},
		{`{"node":"n2"}`, nodetest.ErrFake, 503, nodetest.ErrFake.Error()},
		{`{"node":""}`, nil, 400, "is missing: give the name"},
		{`{}`, nil, 400, "is missing: give the name"},
		{`{"node":"n2","to":"n3"}`, nil, 400, "to"},
		{`{"node":"` + strings.Repeat("n", maxServerName+1) + `"}`, nil, 400, "at most"},
	} {
		if code, body := postAsAdmin(t, c.fail, "/v1/remove", c.body); code != c.code || !strings.Contains(body, c.want) {
			t.Errorf("%.40s with error %v: got %d %s; want %d %s", c.body, c.fail, code, body, c.code, c.want)
		}
	}
}
