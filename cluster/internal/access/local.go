package access

import (
	"cmp"
	"net"
	"os"
	"slices"
	"strconv"

	"github.com/lockerd/lockerd/internal/host/account"
	"github.com/lockerd/lockerd/internal/host/sockowner"
)

// overflowUID is what the kernel reports for a user outside the node's user namespace.
const overflowUID = 65534

// WithLocalUser asks the kernel who has opened a TCP connection from this host. That user replaces a name
// that the caller has only stated. A token, or a name that was written into a certificate, stays.
func (c Caller) WithLocalUser(conn net.Conn) Caller {
	ours, okOurs := conn.LocalAddr().(*net.TCPAddr)
	theirs, okTheirs := conn.RemoteAddr().(*net.TCPAddr)
	if !okOurs || !okTheirs || c.proxied || c.IsAdmin() || !isThisHost(c.IP) {
		return c
	}
	uid, ok := sockowner.TCP(theirs.AddrPort(), ours.AddrPort())
	if !ok {
		return c
	}
	return c.withUID(uid)
}

// withUID leaves out root, the node's user and web servers: their proxies carry the requests of others.
func (c Caller) withUID(uid uint32) Caller {
	c.master = uid == 0 || int(uid) == os.Getuid()
	if c.master || uid == overflowUID {
		return c
	}
	name := userOfUID(uid)
	if slices.Contains(webAccounts, name) {
		return c
	}
	c.Account = account.AsWord(name)
	if !c.named {
		c.User, c.proof = name, "uid "+strconv.Itoa(int(uid))
	}
	return c
}

func userOfUID(uid uint32) string { return cmp.Or(account.NameOf(uid), "uid"+strconv.Itoa(int(uid))) }
