package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"time"

	"github.com/spf13/cobra"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/getopt"
	"github.com/lockerd/lockerd/internal/keys"
)

// dialTime bounds the wait for a connection to a node, and for its TLS handshake.
const dialTime = 5 * time.Second

// credentials name the key and the token with which lockctl authenticates itself to a node.
type credentials struct {
	keyFile, tokenFile string // from the options
}

// files returns the files with keys and certificates.
func (c credentials) files() keys.Files {
	if c.keyFile != "" {
		return keys.Files{Keys: c.keyFile} // --key-file overrides certificates in the environment too
	}
	return keys.FromEnvironment(os.Getenv)
}

// roleChosen reports whether the user has chosen a role with a token or with --key-file. lockctl then
// acts in that role, and does not look for an admin socket. A key in the environment does not
// count, because it is mainly for lockersh.
func (c credentials) roleChosen() bool {
	return c.keyFile != "" || c.tokenFile != "" || getopt.Unquote(os.Getenv("LOCKERD_TOKEN")) != ""
}

// token returns the user's token. If the user has given none, t.Text() is empty.
func (c credentials) token() (t keys.Token, err error) {
	if c.tokenFile != "" {
		return keys.ReadToken(c.tokenFile)
	}
	if text := getopt.Unquote(os.Getenv("LOCKERD_TOKEN")); text != "" {
		if t, err = keys.ParseToken(text); err != nil {
			err = fmt.Errorf("LOCKERD_TOKEN: %w", err)
		}
	}
	return t, err
}

// errNoTLS means that the address asks for TLS, but lockctl has no means to verify the node.
var errNoTLS = errors.New("https:// needs a key, a token or a CA to verify the node: give --key-file or --token-file, " +
	"or set IPCLOCKER_TLS_CA; for plain HTTP, leave out https://")

// route says how to send a request to a node.
type route struct {
	scheme, host string
	web          *http.Client
	token        string // empty if there is none
}

// route returns the route to the admin socket or to the HTTP port. With a key or a token, the HTTP
// port is reached over TLS, and the node must prove its identity before it gets the token.
//
// route refuses an https:// address without credentials. lockctl does not check this at start-up,
// because many commands never use the address.
func (p *program) route() (route, error) {
	plain := &net.Dialer{Timeout: dialTime}
	t, err := p.token()
	if err != nil {
		return route{}, err
	}
	transport := &http.Transport{DisableKeepAlives: true, DialContext: plain.DialContext} // uses no proxy
	r := route{scheme: "http", host: p.addr, web: &http.Client{Transport: transport}, token: t.Text()}
	// Follow no redirect, because it could lead to an address without TLS.
	r.web.CheckRedirect = func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
	if p.socket != "" {
		r.host = "lockerd"
		transport.DialContext = func(ctx context.Context, _, _ string) (net.Conn, error) {
			return plain.DialContext(ctx, "unix", p.socket)
		}
		return r, nil
	}
	if _, _, err := net.SplitHostPort(p.addr); err != nil {
		return route{}, fmt.Errorf("--addr %s: must be HOST or HOST:PORT", p.addr)
	}
	var creds *keys.Credentials
	switch files := p.files(); {
	case files != keys.Files{}:
		creds, err = keys.Load(files, keys.Identity{Name: userName()})
	case r.token != "":
		creds, err = t.Credentials()
	case p.https:
		return route{}, fmt.Errorf("cannot ask %s: %w", p.addr, errNoTLS)
	default:
		return r, nil
	}
	r.scheme = "https"
	transport.DialTLSContext = func(ctx context.Context, network, addr string) (net.Conn, error) {
		ctx, cancel := context.WithTimeout(ctx, dialTime)
		defer cancel()
		raw, err := plain.DialContext(ctx, network, addr)
		if err != nil {
			return nil, err
		}
		conn, err := creds.Connect(ctx, raw, keys.Agent)
		if err != nil {
			return nil, unsent{err}
		}
		return conn, nil
	}
	return r, err
}

// statusTime bounds each request of statusAt.
const statusTime = 3 * time.Second

// statusAt asks the node at an admin socket for its status. If socket is empty, it asks the node
// at --addr.
func (p *program) statusAt(ctx context.Context, socket string) (s api.Status, err error) {
	q := *p
	q.socket, q.timeout = socket, min(p.timeout, statusTime)
	err = q.get(ctx, "/v1/status", &s)
	return s, err
}

// A scope says whether a command must reach the node at --addr itself, or any node of its cluster.
type scope bool

const (
	sameNode    scope = false
	sameCluster scope = true
)

// findAdminSocket makes lockctl use an admin socket on this host instead of --addr, if the user may
// use that socket. It tries the path that the node at --addr reports, and then the default path.
// With sameNode, the socket must lead to the node at --addr. With sameCluster, it may lead to any
// node of the same cluster.
//
// If the user gave no address and the default address does not answer, there is no node to compare
// with. findAdminSocket then accepts any node at the default path.
func (p *program) findAdminSocket(cmd *cobra.Command, in scope) {
	if p.socket != "" || p.roleChosen() {
		return
	}
	want, err := p.statusAt(cmd.Context(), "")
	if err != nil && (cmd.Flags().Changed("addr") || p.addr != defaultAddr) {
		return
	}
	for _, socket := range []string{want.AdminSocket, p.admin} {
		if socket == "" {
			continue
		}
		got, failed := p.statusAt(cmd.Context(), socket)
		if failed == nil && (err != nil || got.ID == want.ID || in == sameCluster && got.Cluster != "" && got.Cluster == want.Cluster) {
			p.socket = socket
			return
		}
	}
}

// useAdminSocket chooses where to send an order. With --admin, the order goes to that socket.
// Without --admin, it goes to the default admin socket. In three cases it goes to the HTTP port
// instead:
//   - if the user has given --addr
//   - if the user has chosen a role with a token or with --key-file
//   - if the default socket is missing, and the environment names a key or a certificate
//
// useAdminSocket fails if it would use the default socket, but that socket and $LOCKERD_HTTP lead
// to different clusters.
func (p *program) useAdminSocket(cmd *cobra.Command) error {
	given := cmd.Flags().Changed
	switch {
	case given("addr") && given("admin"):
		return errors.New("--addr and --admin exclude each other")
	case given("addr"), p.roleChosen() && !given("admin"):
		return nil
	}
	if _, err := os.Stat(p.admin); err != nil && !given("admin") && p.files() != (keys.Files{}) {
		return nil
	}
	if !given("admin") && p.addr != defaultAddr {
		there, err := p.statusAt(cmd.Context(), "") // go on after an error: an order must also work while the HTTP port is down
		if errors.Is(err, errNoTLS) {
			fmt.Fprintf(p.errs, "lockctl: warning: cannot check that LOCKERD_HTTP and the admin socket %s lead to the same cluster: %v\n", plain(p.admin), errNoTLS)
		}
		here, _ := p.statusAt(cmd.Context(), p.admin)
		if there.Cluster != "" && here.Cluster != "" && there.Cluster != here.Cluster {
			return fmt.Errorf("LOCKERD_HTTP=%s and the admin socket %s lead to different clusters: choose one with --addr or --admin", plain(p.addr), plain(p.admin))
		}
	}
	p.socket = p.admin
	return nil
}
