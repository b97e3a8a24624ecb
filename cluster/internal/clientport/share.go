package clientport

import (
	"cmp"

	"github.com/lockerd/lockerd/cluster/internal/ledger"
	"github.com/lockerd/lockerd/internal/rules/share"
	"github.com/lockerd/lockerd/transport"
)

// A client that waits or holds costs its node more memory than its claim costs the table. So a session counts for its
// user's share of the node if it has asked for a lock, has renewed a hold, or is a tie. Without room, only a new
// request or a new tie is refused.

// shares count the sessions by user. Without Config.Memory, both are nil.
type shares struct {
	clients *ledger.Ledger
	sockets *ledger.Ledger // the sessions that need a file
}

func newShares(memory int64, maxClients, maxFiles int) shares {
	if memory == 0 {
		return shares{}
	}
	return shares{
		clients: ledger.New(share.Clients, min(share.Bound(share.Clients, memory), unreserved(maxClients))),
		sockets: ledger.New(share.Connections, unreserved(maxFiles)),
	}
}

// unreserved returns the part of a node's sessions that the shares divide. The last eighth is for holders and
// waiters that come from a failed server, because the node must accept a connection before it knows the client.
func unreserved(sessions int) int64 { return int64(sessions - sessions/8) }

// Fills says how many sessions are ties, or have asked for locks.
func (s *Server) Fills() []share.Fill {
	if s.shares.clients == nil {
		return nil
	}
	return []share.Fill{s.shares.clients.Fill(), s.shares.sockets.Fill()}
}

// shareUser returns the name under which a request counts. A WATCH may name no user.
func (s *session) shareUser(q *transport.Request) string {
	c := s.caller(q)
	return cmp.Or(c.UserFor(q.User), c.User, c.IP.String())
}

// joinShare counts the session, unless it counts already. It returns a refusal if there is no room, and if the
// request is not part of a running job.
func (s *session) joinShare(q *transport.Request) *transport.Fault {
	if s.countsFor != "" || s.shares.clients == nil {
		return nil
	}
	user := s.shareUser(q)
	if s.continuesWork(q) {
		s.shares.clients.Force(user)
		s.shares.sockets.Force(user)
		s.countsFor = user
		return nil
	}
	err := s.shares.clients.Take(user)
	if err == nil {
		err = s.shares.sockets.Take(user)
		if err == nil {
			s.countsFor = user
			return nil
		}
		s.shares.clients.Return(user)
	}
	return transport.Faultf(transport.WordRefused, "node %s: %v", s.node.Name(), err)
}

// continuesWork reports whether a request belongs to a job that already holds or waits.
func (s *session) continuesWork(q *transport.Request) bool {
	holds := q.Verb == transport.VerbRenew || len(s.held) > 0
	nested := len(q.Inside) > 0 || lockTicket(q).Fence != 0
	repeated := q.Returned || q.Turn > 1
	return holds || nested || repeated
}

func (s *session) leaveShare() {
	if s.countsFor != "" {
		s.shares.clients.Return(s.countsFor)
		s.shares.sockets.Return(s.countsFor)
		s.countsFor = ""
	}
}
