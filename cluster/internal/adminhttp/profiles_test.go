package adminhttp

import (
	"context"
	"io"
	"net"
	"net/http"
	"path/filepath"
	"strings"
	"testing"
)

func TestOnlyTheAdminSocketServesProfiles(t *testing.T) {
	const gzipped = "\x1f\x8b"
	_, s := fakeWeb(t)
	socket, err := Listen(filepath.Join(t.TempDir(), "admin"))
	if err != nil {
		t.Fatal(err)
	}
	defer socket.Close()
	go s.Config.Serve(socket)
	for _, c := range []struct {
		at   net.Listener
		path string
		code int
		want string
	}{
		{s.Listener, "heap", 403, "only the admin socket"},
		{s.Listener, "profile", 403, "only the admin socket"},
		{socket, "heap", 200, gzipped},
		{socket, "profile?seconds=1", 200, gzipped},
		{socket, "goroutine?debug=2", 200, "TestOnlyTheAdminSocketServesProfiles"},
		{socket, "goroutine?debug=yes", 400, "from 0 to 2"},
		{socket, "profile?seconds=601", 400, "from 1 to 600"},
		{socket, "cpu", 404, "ask for profile"},
	} {
		web := http.Client{Transport: &http.Transport{DisableKeepAlives: true, DialContext: func(context.Context, string, string) (net.Conn, error) {
			return net.Dial(c.at.Addr().Network(), c.at.Addr().String())
		}}}
		resp, err := web.Get("http://lockerd/debug/pprof/" + c.path)
		if err != nil {
			t.Fatal(err)
		}
		body, err := io.ReadAll(resp.Body)
		resp.Body.Close()
		if err != nil || resp.StatusCode != c.code || !strings.Contains(string(body), c.want) {
			t.Errorf("%s at %s: got %d %.200q, %v; want %d %q", c.path, c.at.Addr(), resp.StatusCode, body, err, c.code, c.want)
		}
	}
}
