package cluster

import (
	"context"
	"net"
	"net/http"

	"github.com/hashicorp/go-hclog"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/adminhttp"
	"github.com/lockerd/lockerd/cluster/internal/clientport"
)

// ListenClient opens a client port: network "tcp" with a host and port, or "unix" with a path.
// ListenClient replaces the socket file of a server that was killed. If the server is alive,
// ListenClient returns EADDRINUSE.
func ListenClient(ctx context.Context, network, address string) (net.Listener, error) {
	return clientport.Listen(ctx, network, address)
}

// ListenAdmin opens the admin socket. Only root and this program's own user can connect to it.
// ListenAdmin replaces the socket file of a dead node, but not that of a running node.
func ListenAdmin(path string) (net.Listener, error) { return adminhttp.Listen(path) }

// NewHTTPServer makes the server of the HTTP port: a console, /healthz, /readyz, /metrics
// and the JSON API under /v1/. Closing it ends event streams too.
//
// Only administrators can give orders, and change the cluster. On the listener of [ListenAdmin], the
// kernel identifies the connecting user. On a listener of [Node.SecureHTTP], the caller needs an
// administrator's key, certificate or token.
//
// To prevent DNS rebinding, the HTTP server checks the Host header before it serves lock data over TCP.
// It accepts an IP address, a name without a public domain (such as n1 or n1.lan), this host's name, and
// the given names. Programs that use another name must send [transport.ProgramHeader].
func NewHTTPServer(node *Node, log hclog.Logger, names ...string) *http.Server {
	return adminhttp.New(node, node.access, log, names...)
}

// Refusal is the answer to an operator's command that is refused. It says why, and what to do.
type Refusal = api.Refusal
