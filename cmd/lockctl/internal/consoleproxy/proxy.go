// Package consoleproxy lets one user's browser reach a node's console with the rights of lockctl.
//
// # Invariants
//
//   - A request is passed on only if its path begins with a random secret, which no web page can guess.
//     A cookie would not do, because a browser sends it to every port of the host.
//   - The kernel must also confirm the user of the connection. Other users can read the secret in the
//     command line of a browser.
//   - A page of another origin is refused even if it knows the secret.
//   - The browser never gets the key or the token, and the node never gets the browser's cookies.
package consoleproxy

import (
	"crypto/rand"
	"crypto/subtle"
	"encoding/json"
	"errors"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httputil"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/internal/host/sockowner"
)

// New returns a server for a loopback port, and the path at which it serves the console to these users.
func New(node http.RoundTripper, users []uint32) (server *http.Server, path string) {
	quiet := log.New(io.Discard, "", 0) // the page reports a lost node
	g := &gate{secret: rand.Text(), users: users}
	g.next = http.StripPrefix("/"+g.secret, &httputil.ReverseProxy{
		Transport: node, Rewrite: keepKnownHeaders, ModifyResponse: keepPageOpen, ErrorHandler: reportFailure, ErrorLog: quiet,
	})
	server = &http.Server{Handler: g, ReadHeaderTimeout: 10 * time.Second, IdleTimeout: 2 * time.Minute, MaxHeaderBytes: 64 << 10, ErrorLog: quiet}
	return server, "/" + g.secret + "/"
}

type gate struct {
	secret string
	users  []uint32
	origin http.CrossOriginProtection
	next   http.Handler
}

func (g *gate) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	err := g.check(r)
	switch {
	case err != nil:
		http.Error(w, "lockctl console: "+err.Error(), http.StatusForbidden)
	case r.URL.Path == "/"+g.secret: // the links of a page are relative, and need the slash
		http.Redirect(w, r, r.URL.Path+"/", http.StatusFound)
	default:
		g.next.ServeHTTP(w, r)
	}
}

func (g *gate) check(r *http.Request) error {
	uid, known := sender(r)
	secret, _, _ := strings.Cut(strings.TrimPrefix(r.URL.Path, "/"), "/")
	host := (&url.URL{Host: r.Host}).Hostname() // an SSH tunnel may have another port
	switch {
	case !known:
		return errors.New("the kernel does not say which user has connected: it needs the module tcp_diag")
	case !slices.Contains(g.users, uid):
		return errors.New("this port belongs to another user: run lockctl console yourself")
	case !slices.Contains([]string{"127.0.0.1", "::1", "localhost"}, host), g.origin.Check(r) != nil:
		return errors.New("the request comes from a page of another site: open the address that lockctl has printed")
	case subtle.ConstantTimeCompare([]byte(secret), []byte(g.secret)) != 1:
		return errors.New("this address is incomplete, or from an earlier run: open the whole address that lockctl has printed")
	}
	return nil
}

func sender(r *http.Request) (uid uint32, known bool) {
	ours, ok := r.Context().Value(http.LocalAddrContextKey).(*net.TCPAddr)
	theirs, err := netip.ParseAddrPort(r.RemoteAddr)
	if !ok || err != nil {
		return 0, false
	}
	return sockowner.TCP(theirs, ours.AddrPort())
}

func keepKnownHeaders(r *httputil.ProxyRequest) {
	r.Out.Header = http.Header{"Content-Type": r.In.Header["Content-Type"], "Time-Zone": r.In.Header["Time-Zone"]}
}

// keepPageOpen hides the status 401, after which the page's script would drop its token and retry at
// once. The refused token is lockctl's, so the retries would never end.
func keepPageOpen(answer *http.Response) error {
	if answer.StatusCode == http.StatusUnauthorized {
		answer.StatusCode = http.StatusForbidden
	}
	return nil
}

func reportFailure(w http.ResponseWriter, r *http.Request, err error) {
	if r.Method != http.MethodPost {
		w.Header().Set("Refresh", "3") // a reloaded page has lost the script that would retry
		http.Error(w, "lockctl console: "+err.Error()+"\nThis page retries by itself.", http.StatusBadGateway)
		return
	}
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(http.StatusBadGateway)
	_ = json.NewEncoder(w).Encode(api.Failure{Error: err.Error() + "; it may or may not have been carried out"}) // if this fails, the browser has gone
}
