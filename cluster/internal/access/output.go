package access

import (
	"cmp"
	"net"
	"os"

	"github.com/lockerd/lockerd/internal/account"
	"github.com/lockerd/lockerd/internal/sockowner"
	"github.com/lockerd/lockerd/transport"
)

// ReadsOutputOf reports whether the caller is the user of a run's owner, or an administrator.
func (c Caller) ReadsOutputOf(owner string) bool { return c.IsAdmin() || c.owns(owner) }

// MayReadOutput is [Caller.ReadsOutputOf] with an error, which it also logs.
func (a *Control) MayReadOutput(c Caller, owner string) error {
	if c.ReadsOutputOf(owner) {
		return nil
	}
	const what, only = "read the output of a run", "only the user %s and administrators may read the output of this run"
	user := transport.Excerpt(UserOf(owner))
	if c.User == "" {
		return a.Refuse(c, Permission, what, only+", and the node cannot tell who you are: use a key or a token, or ask on a node's host", user)
	}
	return a.Refuse(c, Permission, what, only+", and you are %s", user, transport.Excerpt(c.User))
}

// WithLocalUser asks the kernel who has opened a connection from this host, if the caller has no name. It
// leaves out root and the node's user: their relays carry the requests of others, and they have the admin socket.
func (c Caller) WithLocalUser(conn net.Conn) Caller {
	ours, okOurs := conn.LocalAddr().(*net.TCPAddr)
	theirs, okTheirs := conn.RemoteAddr().(*net.TCPAddr)
	if c.User != "" || !c.onLoopback() || !okOurs || !okTheirs {
		return c
	}
	uid, ok := sockowner.TCP(theirs.AddrPort(), ours.AddrPort())
	if ok && uid != 0 && int(uid) != os.Getuid() {
		c.User, c.proof = account.NameOf(uid), cmp.Or(c.proof, "owner of the socket")
	}
	return c
}
