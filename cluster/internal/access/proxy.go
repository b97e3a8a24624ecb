package access

import (
	"net"
	"os"
	"slices"

	"github.com/lockerd/lockerd/internal/conn/keys"
	"github.com/lockerd/lockerd/internal/host/account"
	"github.com/lockerd/lockerd/internal/host/sockowner"
)

// BehindProxy returns the sender of a request that c, a proxy, has passed on. If the proxy runs on
// this host, the sender gets nothing from the proxy's address or user id. The rights of a
// certificate, or of another host's address, were given to the proxy on purpose, and stay.
func (c Caller) BehindProxy() Caller {
	if !isThisHost(c.IP) {
		return c
	}
	if c.unix {
		c.Role, c.User, c.proof, c.unix = keys.None.String(), "", "", false
	}
	c.proxied, c.master, c.Account = true, false, ""
	return c
}

// webAccounts are the users that web servers and proxies have by default.
var webAccounts = []string{"www-data", "www", "wwwrun", "http", "nginx", "apache", "lighttpd", "haproxy", "caddy", "envoy", "traefik", "nobody"}

// FromWebServer reports whether a web server on this host may have opened a TCP connection. It finds
// the proxies that leave no mark in a request.
func FromWebServer(conn net.Conn) bool {
	ours, okOurs := conn.LocalAddr().(*net.TCPAddr)
	theirs, okTheirs := conn.RemoteAddr().(*net.TCPAddr)
	if !okOurs || !okTheirs || !isThisHost(plain(theirs.AddrPort().Addr())) {
		return false
	}
	uid, ok := sockowner.TCP(theirs.AddrPort(), ours.AddrPort())
	if !ok {
		// A visitor that leaves early makes the proxy close its socket, and must gain nothing by
		// that. But if our own socket has no owner either, the kernel cannot tell.
		_, ok = sockowner.TCP(ours.AddrPort(), theirs.AddrPort())
		return ok
	}
	return int(uid) != os.Getuid() && slices.Contains(webAccounts, account.NameOf(uid))
}

// WarnOfProxy logs once that the visitors of a proxy can break locks, if c is such a visitor.
func (a *Control) WarnOfProxy(c Caller) {
	if c.proxied && !a.LimitsPlaintext() && a.cfg.Break != "admin" {
		a.proxyWarning.Do(func() {
			a.log.Warn("a proxy seems to serve the HTTP port, and its visitors can break locks without a token: see --plaintext loopback and --break admin")
		})
	}
}
