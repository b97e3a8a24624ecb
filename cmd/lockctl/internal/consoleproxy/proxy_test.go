package consoleproxy

import (
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/internal/test/testenv"
)

// echo is a node that answers with the address and the cookies of a request.
type echo struct{}

func (echo) RoundTrip(r *http.Request) (*http.Response, error) {
	w := httptest.NewRecorder()
	switch r.URL.Path {
	case "/down":
		return nil, io.ErrUnexpectedEOF
	case "/expired":
		w.WriteHeader(http.StatusUnauthorized)
	}
	_, _ = w.WriteString("node got " + r.URL.RequestURI() + r.Header.Get("Cookie") + ".")
	return w.Result(), nil
}

func TestOnlyTheOwnersPageReachesTheNode(t *testing.T) {
	testenv.Need(t, testenv.SocketDiag)
	me := uint32(os.Getuid())
	for _, c := range []struct {
		owner                uint32
		method, path, header string
		code                 int
		want                 string
	}{
		{me, "GET", "SECRET/console/lock?name=a%2Fb", "Cookie: a=b", 200, "node got /console/lock?name=a%2Fb."},
		{me, "GET", "SECRET", "Host: localhost:9", 200, "node got /."},
		{me, "POST", "SECRET/v1/break", "Sec-Fetch-Site: same-origin", 200, "node got /v1/break."},
		{me, "GET", "SECRET/down", "", 502, "unexpected EOF"},
		{me, "GET", "SECRET/expired", "", 403, "node got"},
		{me + 1, "GET", "SECRET/", "", 403, "another user"},
		{me, "GET", "", "", 403, "whole address"},
		{me, "GET", "SECRETx/", "", 403, "whole address"},
		{me, "GET", "SECRET/", "Host: www.example.com", 403, "another site"},
		{me, "POST", "SECRET/v1/break", "Sec-Fetch-Site: same-site", 403, "another site"},
		{me, "POST", "SECRET/v1/break", "Origin: http://www.example.com", 403, "another site"},
	} {
		s := httptest.NewUnstartedServer(nil)
		var path string
		s.Config, path = New(echo{}, []uint32{c.owner})
		s.Start()
		t.Cleanup(s.Close)
		r, err := http.NewRequest(c.method, s.URL+"/"+strings.Replace(c.path, "SECRET", strings.Trim(path, "/"), 1), nil)
		if err != nil {
			t.Fatal(err)
		}
		if name, value, ok := strings.Cut(c.header, ": "); ok {
			r.Header.Set(name, value)
		}
		r.Host = r.Header.Get("Host")
		answer, err := s.Client().Do(r)
		if err != nil {
			t.Fatal(err)
		}
		body, _ := io.ReadAll(answer.Body)
		answer.Body.Close()
		if answer.StatusCode != c.code || !strings.Contains(string(body), c.want) {
			t.Errorf("%+v: got %d %s", c, answer.StatusCode, body)
		}
	}
}

func TestBrowserFollowsTheEnvironment(t *testing.T) {
	t.Setenv("DISPLAY", "")
	t.Setenv("WAYLAND_DISPLAY", "")
	for setting, want := range map[string]string{"": "", "echo -n": "echo -n URL", "missing::echo --app=%s x": "echo --app=URL x", "missing": "error"} {
		t.Setenv("BROWSER", setting)
		cmd, err := Browser("URL")
		got := ""
		if err != nil {
			got = "error"
		} else if cmd != nil {
			got = strings.Join(cmd.Args, " ")
		}
		if got != want {
			t.Errorf("BROWSER=%s: got %q, want %q", setting, got, want)
		}
	}
}
