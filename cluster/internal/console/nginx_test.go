package console_test

import (
	"bufio"
	"fmt"
	"html"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/access"
	"github.com/lockerd/lockerd/cluster/internal/adminhttp"
	"github.com/lockerd/lockerd/cluster/internal/console/consoletest"
	"github.com/lockerd/lockerd/cluster/internal/nodetest"
	"github.com/lockerd/lockerd/internal/conn/keys"
	"github.com/lockerd/lockerd/internal/test/testenv"
)

// startNginx runs nginx with one location, and returns the URL of /lockerd/. If we are root, the
// worker runs as user.
func startNginx(t *testing.T, user, location string) string {
	dir := t.TempDir()
	cmd := exec.Command(testenv.NeedProgram(t, "nginx"), "-p", dir, "-c", "nginx.conf", "-e", "stderr")
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	nodetest.Must(t, err)
	defer ln.Close()
	socket, err := ln.(*net.TCPListener).File()
	nodetest.Must(t, err)
	defer socket.Close()
	nodetest.Must(t, os.WriteFile(filepath.Join(dir, "nginx.conf"), fmt.Appendf(nil, `daemon off; user %s; pid pid; events {}
		http { access_log off; client_body_temp_path a; proxy_temp_path b; fastcgi_temp_path c; uwsgi_temp_path d; scgi_temp_path e;
		server { listen %s; %s } }`, user, ln.Addr(), location), 0o600))
	// nginx inherits the listener, so no other test can take the port.
	cmd.Env, cmd.ExtraFiles, cmd.Stderr = []string{"NGINX=3;"}, []*os.File{socket}, t.Output()
	nodetest.Must(t, cmd.Start())
	t.Cleanup(func() { _ = cmd.Process.Signal(syscall.SIGTERM); _ = cmd.Wait() })
	return fmt.Sprintf("http://%s/lockerd/", ln.Addr())
}

// visit sends a GET request, or a POST request if there is a body.
func visit(t *testing.T, url, token, body string, want int) *bufio.Reader {
	t.Helper()
	r, err := http.NewRequestWithContext(t.Context(), "GET", url, strings.NewReader(body))
	nodetest.Must(t, err)
	if body != "" {
		r.Method = "POST"
		r.Header.Set("Content-Type", "application/json")
	}
	if token != "" {
		r.Header.Set("Authorization", "Bearer "+token)
	}
	resp, err := (&http.Client{Timeout: time.Minute}).Do(r)
	nodetest.Must(t, err)
	t.Cleanup(func() { resp.Body.Close() })
	if resp.StatusCode != want {
		t.Fatalf("%s %s: got %s, want %d: %s", r.Method, url, resp.Status, want, textOf(resp.Body))
	}
	return bufio.NewReader(resp.Body)
}

func textOf(r io.Reader) string {
	b, _ := io.ReadAll(r)
	return string(b)
}

func TestBehindNginx(t *testing.T) {
	testenv.Slow(t)
	manual, err := os.ReadFile("../../../docs/guides/console.md")
	nodetest.Must(t, err)
	for _, c := range []struct{ name, user, location string }{
		{"manual", "root", string(regexp.MustCompile(`location /[^}]*}`).Find(manual))},
		{"defaults", "root", "location /lockerd/ { proxy_pass http://127.0.0.1:1755/; }"},
		{"unmarked", "www-data", "location /lockerd/ { proxy_pass http://127.0.0.1:1755/; proxy_http_version 1.1; }"},
		{"socket", "root", "location /lockerd/ { proxy_pass http://unix:SOCKET:/; }"},
	} {
		t.Run(c.name, func(t *testing.T) {
			if c.user != "root" {
				testenv.NeedRoot(t, "only root can run nginx as another user")
			}
			t.Parallel()
			n := consoletest.NewWith(t, access.Config{Plaintext: "loopback", Break: "any", Rules: []access.Rule{{Prefix: "secret", List: []string{"host:127.0.0.1"}}}})
			s := site{n, t, n.Server()}
			s.web.Start()
			s.await("/", "", "data-live")
			socket, err := adminhttp.Listen(filepath.Join(t.TempDir(), "s"))
			nodetest.Must(t, err)
			go s.web.Config.Serve(socket)
			root := startNginx(t, c.user, strings.NewReplacer("http://127.0.0.1:1755", s.web.URL, "SOCKET", socket.Addr().String()).Replace(c.location))

			streams := map[string]*bufio.Reader{"alice": visit(t, root+"v1/events", "", "", 200), "changed": visit(t, root+"console/changes", "", "", 200)}
			s.Take("alice", "farm1", 1, "/a")
			for want, stream := range streams {
				for line := ""; !strings.Contains(line, want); {
					line, err = stream.ReadString('\n')
					nodetest.Must(t, err)
				}
			}
			s.Take("bob", "farm2", 2, "/a")
			followLinks(t, root, root, s.Token(keys.Admin), map[string]bool{})

			s.Take("carol", "farm3", 3, "secret")
			s.check("/v1/locks", "", "carol")
			if got := textOf(visit(t, root+"v1/locks", "", "", 200)); strings.Contains(got, "carol") {
				t.Errorf("a visitor sees a lock that only this host may list: %s", got)
			}
			const request = `{"locks":["/a"],"by":"eve"}`
			if got := textOf(visit(t, root+"v1/break", "", request, 403)); !strings.Contains(got, "proxy") {
				t.Errorf("the refusal does not name its cause: %s", got)
			}
			visit(t, root+"v1/break?now=1", s.Token(keys.Operator), request, 200)
			visit(t, s.web.URL+"/v1/break?now=1", "", request, 200)
		})
	}
}

func TestPrivateConsoleBehindNginxShowsOnlyItsSignIn(t *testing.T) {
	n := consoletest.NewWith(t, access.Config{HTTPPrivate: true})
	web := n.Server()
	web.Start()
	root := startNginx(t, "root", "location /lockerd/ { proxy_pass "+web.URL+"/; }")
	n.Take("alice", "farm1", 1, "a")
	for token, code := range map[string]int{"": 403, "wrong": 401, n.Token(keys.Reader): 200} {
		visit(t, root+"console/script.js", token, "", 200)
		visit(t, root+"v1/locks", token, "", code)
		got := textOf(visit(t, root+"console/search", token, "", code))
		if !strings.Contains(got, `id="sign-in"`) || regexp.MustCompile("alice|lock1").MatchString(got) != (code == 200) {
			t.Errorf("status %d: got this page:\n%s", code, got)
		}
	}
}

// linkValue matches every attribute that looks like a path, also those that relativeLinks does not know.
var linkValue = regexp.MustCompile(` ([a-z-]+)="([./]*/(?:(?:console|v1)/[^"]*)?)"`)

// followLinks checks that all links from a page, and from the linked pages, work below root.
func followLinks(t *testing.T, root, page, token string, seen map[string]bool) {
	seen[page] = true
	base, _ := url.Parse(page)
	for _, m := range linkValue.FindAllStringSubmatch(textOf(visit(t, page, token, "", 200)), -1) {
		to, err := base.Parse(html.UnescapeString(m[2]))
		if err != nil || !strings.HasPrefix(to.String(), root) {
			t.Errorf("%s has%s, which leaves %s", page, m[0], root)
		} else if m[1] == "data-path" {
			visit(t, to.String(), token, "", http.StatusMethodNotAllowed)
		} else if !seen[to.String()] {
			followLinks(t, root, to.String(), token, seen)
		}
	}
	if page == root && len(seen) < 6 {
		t.Errorf("found only %v", seen)
	}
}
