package schema

import (
	"cmp"
	"encoding/binary"
	"errors"

	"github.com/lockerd/lockerd/fsm/internal/wire"
)

// This file has the commands that concern the cluster rather than a lock.

// Settle says that a node or a holder of a former cluster has called. If this cluster is new, it has taken
// that cluster's place without its data, and jobs may run under locks that it does not know. The table then
// does what fsm.Machine.Recover does for such jobs: it grants nothing for a minute, and lifts its fences above
// those of the former cluster. That happens at most once: see fsm.View.MaySettle. Settle needs format 8.
//
// With Reverted, the leader has found that an agent knows a number which the table had not given out. The servers
// have gone back in time, so the table does all that fsm.Machine.Recover does, whatever its age. That needs [FormatReverted].
type Settle struct {
	Fence    Fence // of the holder, or 0 for a node; a fence that this table has given out shows nothing
	Reverted bool  // Fence is the highest fence or incarnation that an agent has seen
}

func (c Settle) kind() byte {
	if c.Reverted {
		return kindSettleReverted
	}
	return kindSettle
}

func (c Settle) validateReverted() error {
	if c.Fence > MaxSeen {
		return errors.New("no cluster has given out such a fence")
	}
	return nil
}

const (
	// FormatSettle is the first format with [Settle].
	FormatSettle = 8

	// FormatReverted is the first format with Settle.Reverted.
	FormatReverted = 17

	// MaxSeen is the highest number that a recovery can derive from the clock. It keeps a false report from using up the fences.
	MaxSeen = Fence(1 << 52)

	// SettleTime is how long the table grants nothing after a recovery or a [Settle].
	SettleTime = Millis(60_000)
	NewFor     = Millis(5 * 60_000) // nodes and holders call again within seconds

	// LiftedFence is far above the fences of a new cluster, and far below those after a Recover.
	LiftedFence = Fence(1 << 40)
)

const (
	// maxServerText is the greatest length of a server's id, name and address, in bytes. It
	// leaves room for a host name and a port.
	maxServerText = 512

	// MaxRemoved is the number of removed servers that the table remembers. If there are more,
	// it forgets the oldest.
	MaxRemoved = 1024
)

var errNoServer = errors.New("no server is named")

// RemoveServer records the removal of a server from the cluster. It is a command of the lock table
// only because it must be replicated, and kept in snapshots. It also ends the orders that need this
// server. If Out is true, the server has left Raft's configuration. If Out is false, the removal is
// decided but not complete, and a new leader will finish it.
type RemoveServer struct {
	ID   string
	Name string // the orders of every node with this name end, even if the node has another id
	Addr string // only for people to read
	Out  bool
}

func (RemoveServer) kind() byte { return kindRemoveServer }

// Validate checks the command by itself, without the limits of its encoding.
func (c RemoveServer) Validate() error {
	if c.ID == "" {
		return errNoServer
	}
	return cmp.Or(
		wire.CheckText("server's id", c.ID, maxServerText),
		wire.CheckText("server's name", c.Name, maxServerText),
		wire.CheckText("server's address", c.Addr, maxServerText),
	)
}

// AppendRemoved writes the removed servers into a snapshot: a zero byte and then the list. The zero
// byte distinguishes this section from the optional list of disconnected nodes before it, which begins
// with a count that is never zero. Without removed servers, AppendRemoved writes nothing.
func AppendRemoved(b []byte, list []RemoveServer) []byte {
	if len(list) == 0 {
		return b
	}
	b = binary.AppendUvarint(append(b, 0), uint64(len(list)))
	for _, c := range list {
		b = wire.AppendFields(b, c, (*RemoveServer).Fields)
	}
	return b
}

// RevokeToken permanently adds the id of an access token (not a fence) to the list of revoked
// tokens. It is a command of the lock table only because the list must be replicated, and kept in
// snapshots. The result is Done, even if the token is already revoked. It is Refused if the list is
// full, or if the cluster's format is below [FormatTokens].
//
// A server that does not know FormatTokens stops when it reads this command. So a node must
// check fsm.View.Format before it proposes the command.
type RevokeToken struct{ ID uint64 }

func (RevokeToken) kind() byte { return kindRevokeToken }
