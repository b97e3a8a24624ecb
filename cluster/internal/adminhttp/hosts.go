package adminhttp

import (
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"os"
	"strings"

	"github.com/lockerd/lockerd/transport"
)

// The owner of a web page can make the page's name resolve to this node's address (DNS
// rebinding). The page's scripts can then send any request and read the response. But the
// browser puts the page's name into the Host header. So a browser gets lock data only if the Host
// header contains a name that no outsider can own. Such names are IP addresses, names of this node,
// and names without a public domain.

// privateDomains are never registered to anybody: RFC 6761, RFC 6762 with its appendix G,
// RFC 8375, and .internal by a resolution of ICANN's board.
var privateDomains = []string{"localhost", "local", "internal", "home.arpa", "lan", "home", "corp", "intranet", "private", "test"}

// hostNames are the known names of this node, in the form that bareHost returns.
type hostNames map[string]bool

func newHostNames(names []string) hostNames {
	h := make(hostNames)
	if name, err := os.Hostname(); err == nil {
		names = append(names, name)
	}
	for _, name := range names {
		h[bareHost(name)] = true
	}
	return h
}

// has reports whether a Host header contains a name that no outsider can own.
func (h hostNames) has(host string) bool {
	host = bareHost(host)
	if _, err := netip.ParseAddr(host); err == nil || h[host] || !strings.Contains(host, ".") {
		return true
	}
	for _, private := range privateDomains {
		if strings.HasSuffix(host, "."+private) {
			return true
		}
	}
	return false
}

// bareHost returns the name or address in a Host header, without the port and in lower case.
// Names are compared in this form.
func bareHost(host string) string {
	if h, _, err := net.SplitHostPort(host); err == nil {
		host = h
	}
	host = strings.TrimSuffix(strings.TrimPrefix(host, "["), "]")
	return strings.ToLower(strings.TrimSuffix(host, "."))
}

// checkHost refuses a request for lock data if a script of an outsider's web page may have
// sent it.
func (p *webPort) checkHost(r *http.Request) error {
	if r.Header.Get(transport.ProgramHeader) != "" || p.hosts.has(r.Host) || connected(r).OnSocket() {
		return nil
	}
	name := transport.Excerpt(bareHost(r.Host))
	return fmt.Errorf("lockerd does not know %s as a name of this node; if it is one, start lockerd with --http-names %s", name, name)
}
