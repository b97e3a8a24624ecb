// Package admin is a client of lockerd's HTTP API. With it, a Go program can do what lockctl does:
// read the lock table, follow its events, pause grants, save a backup, and freeze hosts. To take
// locks, use package client.
//
// Requests and answers are the types of package api. Names in them are UTF-8: encode a name with
// other bytes with transport.ToUTF8.
//
// A request is sent once, to one node. If there are several nodes, the client first finds a live one
// with requests that change nothing. So no command takes effect twice. The error says what is
// known about the outcome: see [ErrRefused], [ErrNoAnswer] and [ErrNotSent].
package admin

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"strings"
	"sync/atomic"
	"time"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/internal/conn/keys"
	"github.com/lockerd/lockerd/internal/conn/seek"
	"github.com/lockerd/lockerd/internal/host/account"
	"github.com/lockerd/lockerd/transport"
)

// DefaultTimeout is the default of [Options].Timeout. It is longer than a node waits for its cluster,
// so that the node's own explanation arrives.
const DefaultTimeout = 20 * time.Second

const (
	defaultSilence = 35 * time.Second // nodes send an empty line every 10 s
	dialTime       = 5 * time.Second  // for a connection and its TLS handshake

	maxAnswer  = 4 << 30 // bytes; enough for a table of several million locks
	maxFailure = 64 << 10
)

// Options say where the cluster is, and how the client proves its identity. [FromEnvironment] returns those that lockctl uses.
type Options struct {
	// Addrs are the HTTP ports of nodes of one cluster: HOST, HOST:PORT or a URL. An entry may be a
	// list with commas. Every address of a name counts as a node.
	// With an https:// URL, the client never uses plain HTTP.
	Addrs []string

	// Hosts are the names of the cluster's servers. They are used if Addrs is empty. The client
	// then asks the node on this host, at [DefaultAddr]. If that node does not answer, or belongs to
	// another cluster, the client asks the same port of Hosts. With a token or the server key, it prefers
	// Hosts to this host's agent, except for questions about the node itself, such as [Client.Status].
	Hosts []string

	// Socket is the path of a node's admin socket, which is then used instead of any address. There,
	// root and lockerd's own user are administrators without a key.
	Socket string

	// With a key, certificates or a token, the client uses TLS. A node must prove its identity before
	// it gets the token. Files are read again for each request, so a Client survives a key rotation.
	KeyFile                       string // from lockctl keygen; the server key makes an administrator
	CertFile, CertKeyFile, CAFile string // PEM, for a site with its own authority; a token file serves as all three
	Token                         string // from lockctl token

	// User is the name that the client states with KeyFile. The default is the login name.
	User string

	// Timeout limits the wait for an answer, for the start of a stream, and for each part of a backup.
	// 0 means [DefaultTimeout].
	Timeout time.Duration

	// Silence is how long a [Stream] may be silent before its node counts as lost. 0 means 35 s.
	Silence time.Duration
}

// Client sends requests to a cluster. Goroutines can share it. It keeps no connection between
// requests, so it need not be closed.
type Client struct {
	options Options
	creds   *keys.Credentials // nil without TLS
	nodes   *seek.List
	last    atomic.Pointer[string] // the address that was chosen last

	local                seek.Server               // this host's node, if nodes come from Options.Hosts
	localTime            time.Duration             // its head start
	foreign              atomic.Bool               // that node belongs to another cluster
	localHung, localSame atomic.Pointer[time.Time] // when it last hung, and when its cluster was last compared
	serversHung          atomic.Pointer[time.Time] // when preferServer last waited in vain
}

// New checks the options, and reads the files that they name. It does not connect, and does not
// look at the environment.
func New(o Options) (*Client, error) {
	o.Timeout, o.Silence = cmp.Or(o.Timeout, DefaultTimeout), cmp.Or(o.Silence, defaultSilence)
	if o.Timeout < 0 || o.Silence < 0 {
		return nil, errors.New("a timeout cannot be negative")
	}
	var token keys.Token
	var err error
	if o.Token != "" {
		if token, err = keys.ParseToken(o.Token); err != nil {
			return nil, err
		}
		o.Token = token.Text()
	}
	c := &Client{options: o, localTime: seek.Stagger}
	if o.Socket != "" {
		return c, nil
	}
	https, err := c.readAddresses()
	switch files := (keys.Files{Keys: o.KeyFile, Cert: o.CertFile, CertKey: o.CertKeyFile, CA: o.CAFile}); {
	case err != nil:
	case files != keys.Files{}:
		c.creds, err = keys.Load(files, keys.Identity{Name: cmp.Or(o.User, account.Login())})
	case o.Token != "":
		c.creds, err = token.Credentials()
	case https:
		err = fmt.Errorf("cannot ask %v: %w", c, ErrNoTLS)
	}
	if err != nil {
		return nil, err
	}
	return c, nil
}

// String returns the socket or the address that the client asked last. Before that, it lists the
// addresses.
func (c *Client) String() string {
	if c.options.Socket != "" {
		return c.options.Socket
	}
	if last := c.last.Load(); last != nil {
		return *last
	}
	return strings.Join(c.nodes.Names(), " or ")
}

type jsonKey struct{}

// KeepJSON returns a context for one call. The call stores the node's JSON in *answer, with the fields
// of newer releases that package api lacks. For a stream, use [Stream.JSON].
func KeepJSON(ctx context.Context, answer *json.RawMessage) context.Context {
	return context.WithValue(ctx, jsonKey{}, answer)
}

// A request with a body is a POST.
type request struct {
	path  string
	query url.Values
	body  any
}

// call sends a request to a live node, and decodes the answer.
func call[T any](ctx context.Context, c *Client, r request) (v T, err error) {
	node, text, err := c.fetch(ctx, r)
	if err != nil {
		return v, err
	}
	if kept, ok := ctx.Value(jsonKey{}).(*json.RawMessage); ok {
		*kept = text
	}
	return decode[T](node, text)
}

func decode[T any](node seek.Server, text []byte) (v T, err error) {
	if err := json.Unmarshal(text, &v); err != nil {
		return v, fmt.Errorf("%w from %s that this client understands: %w", ErrNoAnswer, node, err)
	}
	return v, nil
}

// fetch sends a request to a live node, and returns the whole answer.
func (c *Client) fetch(ctx context.Context, r request) (node seek.Server, text []byte, err error) {
	ctx, cancel := context.WithTimeoutCause(ctx, c.options.Timeout, timeout(c.options.Timeout))
	defer cancel()
	if node, err = c.choose(ctx, r.path, r.body != nil); err == nil {
		text, err = c.fetchAt(ctx, node, r)
	}
	return node, text, c.explainRefusal(node, r, err)
}

func (c *Client) fetchAt(ctx context.Context, node seek.Server, r request) ([]byte, error) {
	body, err := c.send(ctx, node, r)
	if err != nil {
		return nil, err
	}
	defer body.Close()
	text, err := io.ReadAll(io.LimitReader(body, maxAnswer))
	if err != nil {
		return nil, c.failed(ctx, node, err)
	}
	return text, nil
}

// send sends a request to one node, and returns the body of a successful answer.
func (c *Client) send(ctx context.Context, node seek.Server, r request) (io.ReadCloser, error) {
	req, err := r.encode()
	if err != nil {
		return nil, err
	}
	resp, err := c.exchange(ctx, node, req)
	if err != nil {
		return nil, err
	}
	if resp.StatusCode == http.StatusOK {
		return resp.Body, nil
	}
	defer resp.Body.Close()
	text, _ := io.ReadAll(io.LimitReader(resp.Body, maxFailure)) // a part of it fails the check below
	var f api.Failure
	if r.path == readyPath && resp.StatusCode == http.StatusServiceUnavailable {
		f.Error = string(bytes.TrimSpace(text))
	} else if json.Unmarshal(text, &f) != nil || f.Error == "" {
		return nil, fmt.Errorf("%w from %s: it answers %q, so it is not a lockerd, or one of an older release: give the HTTP port of a node%s", ErrNoAnswer, node, resp.Status, portHint(node.Name))
	}
	return nil, &StatusError{Node: node.Name, Code: resp.StatusCode, Message: f.Error}
}

// RoundTrip implements [http.RoundTripper], for pages and routes that have no method here. It sends the
// request once to a live node, with the client's key or token, and ignores the URL's scheme and host.
// [Options].Timeout limits only the search for the node.
func (c *Client) RoundTrip(req *http.Request) (*http.Response, error) {
	search, cancel := context.WithTimeoutCause(req.Context(), c.options.Timeout, timeout(c.options.Timeout))
	defer cancel()
	var resp *http.Response
	node, err := c.choose(search, req.URL.Path, req.Method == http.MethodPost)
	if err == nil {
		resp, err = c.exchange(req.Context(), node, req)
	}
	if errors.Is(err, ErrNotSent) && req.Body != nil {
		_ = req.Body.Close() // a RoundTripper must always close the body
	}
	return resp, err
}

// exchange sends a request to one node, and returns the answer, whatever its status.
func (c *Client) exchange(ctx context.Context, node seek.Server, req *http.Request) (*http.Response, error) {
	req = req.Clone(ctx)
	req.URL.Scheme, req.URL.Host, req.Host = "http", node.Name, ""
	if c.options.Socket != "" {
		req.URL.Host = "lockerd"
	}
	req.Header.Set(transport.ProgramHeader, "client/admin")
	req.Header.Set(account.LoginHeader, account.AsWord(account.Login()))
	if c.options.Token != "" {
		req.Header.Set("Authorization", "Bearer "+c.options.Token)
	}
	conn, err := c.dial(ctx, node)
	if err != nil {
		return nil, notSent{c.failed(ctx, node, err)}
	}
	// The transport has only this connection, which is encrypted already. So it cannot repeat the
	// request, use a proxy, or follow a redirect to an address without TLS.
	once := &http.Transport{DisableKeepAlives: true, DialContext: func(context.Context, string, string) (net.Conn, error) { return conn, nil }}
	resp, err := once.RoundTrip(req)
	if err != nil {
		_ = conn.Close() // the transport may not have taken it yet
		return nil, c.failed(ctx, node, err)
	}
	return resp, nil
}

func (r request) encode() (*http.Request, error) {
	u := url.URL{Path: r.path, RawQuery: r.query.Encode()}
	method, content := http.MethodGet, io.Reader(nil)
	if r.body != nil {
		text, err := json.Marshal(r.body)
		if err != nil {
			return nil, err
		}
		method, content = http.MethodPost, bytes.NewReader(text)
	}
	req, err := http.NewRequest(method, u.String(), content)
	if err == nil && r.body != nil {
		req.Header.Set("Content-Type", "application/json")
	}
	return req, err
}

func (c *Client) dial(ctx context.Context, node seek.Server) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, dialTime)
	defer cancel()
	var d net.Dialer
	if c.options.Socket != "" {
		return d.DialContext(ctx, "unix", node.Name)
	}
	raw, err := d.DialContext(ctx, "tcp", cmp.Or(node.Addr, node.Name))
	if err != nil || c.creds == nil {
		return raw, err
	}
	_, _ = c.creds.Reload() // while a file is being replaced, the old keys may still work
	return c.creds.Connect(ctx, raw, keys.Agent)
}
