package cluster

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"

	"github.com/lockerd/lockerd/cluster/internal/liveness"
	"github.com/lockerd/lockerd/fsm"
)

// These are the frames of the protocol between nodes. Raft has connections and a protocol of
// its own. Each node keeps one connection to every server. The node sends requests, and the
// server sends answers and events. The first frames are hello and welcome.
const (
	// From the node that dialed.
	frameHello       = 'h' // peerHello as JSON
	framePing        = 'i' // the incarnation and flags: see pings.go
	framePropose     = 'p' // proposals for the leader
	frameAsk         = 'a' // id, method, payload
	frameAnchorReply = 'n' // the answer to frameAnchorQuery: id, []fsm.Fence as JSON

	// From the server.
	frameWelcome     = 'w' // peerWelcome as JSON
	frameLeader      = 'l' // peerLeader as JSON, whenever it changes
	framePong        = 'o' // the answer to framePing
	frameResults     = 'r' // the answers to proposals: number of the request, result, and so on
	frameBounced     = 'b' // a proposal was refused, because the server does not lead
	frameEvents      = 'e' // events that concern the node's clients, or the processes of an agent's host
	frameReply       = 'y' // id, status, payload
	frameRemoved     = 'x' // the node was removed: id of the cluster
	frameGivenUp     = 'g' // the node's incarnation, which is no longer in the table
	frameOrders      = 'd' // events of orders in which the node has a part; without other nodes' parts
	frameAnchorQuery = 'q' // id, []fsm.Fence as JSON: which of them are anchored at the agent?
)

const (
	// The first byte of each connection to the peer port is HeaderRaft or HeaderPeer. It says
	// whether Raft or the protocol between nodes uses the connection.
	HeaderRaft = 'R'
	HeaderPeer = 'N'

	headerProof = 'P' // like these, for access.ServeProofs

	peerProtocol = 1

	// maxPeerFrame is the largest size of a frame from a server, in bytes. The largest frame
	// has a whole table for an agent.
	maxPeerFrame = 256 << 20
	maxHello     = 16 << 10
)

// peerHello describes the node that dials.
type peerHello struct {
	Protocol int            `json:"protocol"`
	Cluster  string         `json:"cluster,omitempty"`
	ID       string         `json:"id"`
	Name     string         `json:"name"`
	Host     string         `json:"host"`
	Agent    bool           `json:"agent,omitempty"`
	Version  string         `json:"version"`
	Format   uint64         `json:"format,omitempty"` // the latest that it knows: see fsm.UseFormat. The first release sends none
	Place    liveness.Place `json:"place"`
}

// peerWelcome describes the server that answers. Boot changes with every start of that node's
// process.
type peerWelcome struct {
	Protocol int            `json:"protocol"`
	Cluster  string         `json:"cluster,omitempty"`
	ID       string         `json:"id"`
	Name     string         `json:"name"`
	Boot     string         `json:"boot"`
	Version  string         `json:"version"`
	Error    string         `json:"error,omitempty"`   // why the server refuses the connection
	Removed  bool           `json:"removed,omitempty"` // the reason is that the node was removed from the cluster
	Leader   peerLeader     `json:"leader"`
	Place    liveness.Place `json:"place"`
	Rests    bool           `json:"rests,omitempty"` // the server allows an idle agent to send fewer pings (to rest): see pings.go
}

// peerLeader names the leader that a server follows; without one, ID is empty.
type peerLeader struct {
	ID   string `json:"id"`
	Addr string `json:"addr"`
	Term uint64 `json:"term"`
}

// Methods of frameAsk.
const (
	askIndex       = 'i' // linearizable read index; answered by the leader
	askStatus      = 's' // statusQuery -> fsm result
	askTable       = 't' // stale flag -> snapshot of the table
	askClaimStates = 'k' // []claimState -> []claimState, filled in from the table
	askEnded       = 'e' // fsm.Fence -> fsm.Cause: why that hold has ended
	askVoters      = 'o' // -> ids of the servers with a vote
	askDead        = 'd' // fsm.Process: a client reports that this process has ended
	askOwned       = 'c' // place -> []liveness.Hold: holds and waiters that end with its processes
	askAnchors     = 'n' // []fsm.Fence -> those of them that are anchored at the node
	askInvite      = 'v' // invitation to form a new cluster
	askHealth      = 'h' // -> health
	askHolds       = 'x' // access.HoldQuery -> []access.Hold
	askToken       = 'z' // access.TokenQuery -> whether the token is revoked

	askTransfer = 'f' // transferQuery -> adminReply; answered by the leader
	askRemove   = 'r' // removeQuery -> adminReply; answered by the leader
	askMembers  = 'm' // -> []Member

	askOrders    = 'w' // []orders.Word -> []orders.Word; answered by the leader
	askOrderList = 'l' // flag to include closed orders -> []OrderInfo
	askAbsent    = 'b' // -> names of the servers that are disconnected; answered by the leader
	askFollow    = 'u' // orderQuery -> OrderInfo, as soon as the order's state is later than the one in the query; null if that takes longer than followFor
)

// Status bytes of frameReply.
const (
	replyOK    = 0
	replyError = 1
)

type statusQuery struct {
	Owner string   `json:"owner"`
	Locks []string `json:"locks"`
}

// invitation asks a server without a cluster to take part in a new one.
type invitation struct {
	Cluster string `json:"cluster"`
	Expect  int    `json:"expect"`
}

var errPeerGarbage = errors.New("another node sent data that this node cannot read")

func appendAnswer(dst []byte, ask fsm.Ask, res fsm.Result) []byte {
	dst = binary.AppendUvarint(dst, uint64(ask.Node))
	dst = binary.AppendUvarint(dst, ask.Seq)
	return fsm.AppendResult(dst, res)
}

// eachAnswer calls f for every answer in a frameResults.
func eachAnswer(b []byte, f func(fsm.Ask, fsm.Result)) error {
	for len(b) > 0 {
		node, n := binary.Uvarint(b)
		if n <= 0 {
			return errPeerGarbage
		}
		seq, k := binary.Uvarint(b[n:])
		if k <= 0 {
			return errPeerGarbage
		}
		res, rest, err := fsm.DecodeResult(b[n+k:])
		if err != nil {
			return fmt.Errorf("%w: %w", errPeerGarbage, err)
		}
		b = rest
		f(fsm.Ask{Node: fsm.Incarnation(node), Seq: seq}, res)
	}
	return nil
}

func decodeEvents(b []byte) ([]fsm.Event, error) {
	var events []fsm.Event
	for len(b) > 0 {
		e, rest, err := fsm.DecodeEvent(b)
		if err != nil {
			return nil, fmt.Errorf("%w: %w", errPeerGarbage, err)
		}
		events = append(events, e)
		b = rest
	}
	return events, nil
}

// uvarint reads a number off the front of b.
func uvarint(b []byte) (uint64, []byte, error) {
	v, n := binary.Uvarint(b)
	if n <= 0 {
		return 0, nil, errPeerGarbage
	}
	return v, b[n:], nil
}

// mustJSON encodes a value of one of this package's own wire types. That cannot fail.
func mustJSON(v any) []byte {
	b, err := json.Marshal(v)
	if err != nil {
		panic(fmt.Sprintf("encode %T: %v", v, err))
	}
	return b
}
