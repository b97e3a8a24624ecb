package clientport

import (
	"net"
	"regexp"

	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/rules/ident"
	"github.com/lockerd/lockerd/transport"
)

// An IPC::Locker client sends no host name if the name of its host does not resolve. The user
// string in its requests is then "_PID_NAME" instead of "HOST_PID_NAME".
var userWithoutHost = regexp.MustCompile(`^_[0-9]+_`)

// addHost adds the host to the request of a client that does not know its host's name. Without
// the host, clients on two hosts could count as one owner, and the cluster would look for the
// client's process on the wrong host.
func (s *session) addHost(q *transport.Request) {
	if q.Host == "" && q.Autounlock {
		q.Host = s.clientHost()
	}
	if s.proto < 2 && len(q.User) > 0 && q.User[0] == '_' && userWithoutHost.MatchString(q.User) {
		q.User = s.clientHost() + q.User
	}
	s.addBoot(q)
}

// addBoot adds the boot to the LOCK of an IPC::Locker client. Otherwise the node of another host with
// the same name would look for the process, and report it dead.
func (s *session) addBoot(q *transport.Request) {
	if s.proto < 2 && q.Verb == transport.VerbLock && q.Autounlock && q.Boot == "" {
		if boot := s.node.BootAt(s.ctx, q.Host, s.clientIP()); boot != "" {
			q.Boot = ident.ParseBoot(boot).Named().String()
		}
	}
}

// maySee reports whether a client of the given boot may look for a holder by its pid. The client compares only
// host names, so it would report the death of any holder that has its name, but runs in another container or boot.
func maySee(boot string, holder schema.Process) bool {
	own, its := ident.ParseBoot(boot), ident.ParseBoot(holder.Boot)
	return its.IsZero() || own.IsZero() && !its.InContainer() || own.SharesPids(its)
}

// clientHost names the host that the connection comes from.
func (s *session) clientHost() string { return s.node.HostAt(s.clientIP()) }

// clientIP returns the address that the connection comes from, or nil for this host.
func (s *session) clientIP() net.IP {
	remote, ok := s.conn.RemoteAddr().(*net.TCPAddr)
	local, _ := s.conn.LocalAddr().(*net.TCPAddr)
	if !ok || remote.IP.IsLoopback() || local != nil && remote.IP.Equal(local.IP) {
		return nil
	}
	return remote.IP
}
