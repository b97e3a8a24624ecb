package api

import (
	"encoding/json"
	"errors"
	"slices"
)

// States of an order, in their sequence.
const (
	OrderPreparing = "preparing"
	OrderFreezing  = "freezing"
	OrderFrozen    = "frozen"
	OrderThawing   = "thawing"
	OrderClosed    = "closed"
)

// OrderRequest is the body of POST /v1/orders.
//
// If All is set, the order is refused while any server or agent is disconnected. The exception is
// an agent that has been disconnected for cluster.Config.NodeGrace: the order goes ahead without
// it. If none of the agent's clients waits for a lock, the order goes ahead after at most 10 s.
type OrderRequest struct {
	Action      string          `json:"action"`                 // freeze, fsfreeze, checkpoint or restart
	Spec        json.RawMessage `json:"spec"`                   // what exactly to do; only the nodes' executors read it
	Nodes       []string        `json:"nodes,omitempty"`        // names of the nodes that carry out the order
	All         bool            `json:"all,omitempty"`          // all servers and agents, instead of Nodes
	TimeoutMS   int64           `json:"timeout_ms,omitempty"`   // how long the order may last, counted from when all nodes are ready; 0: 60 s; negative: no timeout
	WithinMS    uint64          `json:"within_ms,omitempty"`    // how long the nodes may take to reach the state "frozen", counted from when all are ready; 0: 60 s
	Attached    bool            `json:"attached,omitempty"`     // the order ends when this request's connection ends
	Fence       uint64          `json:"fence,omitempty"`        // fence of a hold; the order ends when that hold ends
	ReleaseLock bool            `json:"release_lock,omitempty"` // release that hold when the order is closed
}

// OrderInfo describes an order. Times are replicated time in milliseconds, as in the rest of
// the API. The time of an event that has not happened is missing.
type OrderInfo struct {
	ID     uint64          `json:"id"`
	Action string          `json:"action"`
	Spec   json.RawMessage `json:"spec,omitempty"`
	By     string          `json:"by"`

	State      string      `json:"state"`                 // preparing, freezing, frozen, thawing or closed
	Reason     string      `json:"reason,omitempty"`      // why it has ended: see [OrderReasons]
	ReasonText string      `json:"reason_text,omitempty"` // the same as a sentence
	Nodes      []OrderNode `json:"nodes"`

	// TimedOutIn is preparing or freezing if the order has failed because some nodes stayed in that state
	// for too long. For freezing, a larger OrderRequest.WithinMS helps.
	TimedOutIn string `json:"timed_out_in,omitempty"`

	OpenedMS  uint64 `json:"opened_ms"`
	FrozenMS  uint64 `json:"frozen_ms,omitempty"`
	EndedMS   uint64 `json:"ended_ms,omitempty"`
	SpreadMS  uint64 `json:"spread_ms"`  // time between the first and the last node's report that it is frozen
	TimeoutMS int64  `json:"timeout_ms"` // counted from when all nodes are ready; -1: no timeout

	// DeadlineMS is when the table ends the order by itself. While the nodes prepare, it is
	// the limit for preparing. While they freeze, it is the limit for freezing or the order's
	// timeout, whichever is earlier. After that, it is the timeout. DeadlineMS is missing if
	// the order has no deadline or has ended.
	//
	// Each node also counts the timeout on its own clock, from when it begins to freeze. That
	// clock keeps running during an election, but the replicated time stops. So a node may
	// thaw before DeadlineMS.
	//
	// LeftMS is the time until DeadlineMS, counted from when this record was made. It is never
	// below 0. It is missing when DeadlineMS is missing.
	DeadlineMS uint64  `json:"deadline_ms,omitempty"`
	LeftMS     *uint64 `json:"left_ms,omitempty"`

	Attached    bool   `json:"attached,omitempty"`
	Fence       uint64 `json:"fence,omitempty"`
	ReleaseLock bool   `json:"release_lock,omitempty"`
}

// Ended reports whether the order is over. Its nodes may still be thawing.
func (o OrderInfo) Ended() bool { return o.State == OrderThawing || o.State == OrderClosed }

// OrderNode is one node's part of an order. State is "preparing", "ready", "frozen", "failed", "thawed"
// or "unknown". It is "unknown" if the node is disconnected, and has reported neither a failure nor a
// thaw. Cause says why the node thawed:
//
//   - asked: the order had ended
//   - deadline: the order timed out by the node's own clock
//   - quorum: the node was disconnected from the leader
//   - guard: the guard of the freeze was lost, or the freeze failed
//   - stopping: lockerd was stopping on the node
//   - gone: the node was restarted, or was disconnected for too long, and did not report the thaw
//   - local: a user thawed it on the host itself
type OrderNode struct {
	Node   string `json:"node"`
	State  string `json:"state"`           // the values are listed above
	Text   string `json:"text,omitempty"`  // what is frozen, or why it failed
	TookMS uint64 `json:"took_ms"`         // how long the node took to freeze
	Cause  string `json:"cause,omitempty"` // why the node thawed; the values are listed above

	Partial bool `json:"partial,omitempty"` // some processes did not stop, as FreezeSpec.Partial allows; Text names them
}

// OrderReasons are the values of OrderInfo.Reason.
var OrderReasons = []string{
	"thawed",    // a user asked for the thaw
	"deadline",  // the order's deadline has passed
	"requester", // the client that asked for the order has gone
	"failed",    // a node could not carry out the order
	"node away", // a node is disconnected
	"node gone", // a node was restarted, or was disconnected for too long
	"node left", // a node was stopped or removed
	"quorum",    // a node was disconnected from the leader, and thawed by itself
	"lock",      // the hold that the order depends on (Fence) has ended
}

// ThawRequest is the body of POST /v1/orders/thaw. It selects the orders to end. Exactly one of ID,
// Node and All is set. If Action is set, only orders with that action end.
type ThawRequest struct {
	ID     uint64 `json:"id,omitempty"`
	Node   string `json:"node,omitempty"`
	All    bool   `json:"all,omitempty"`
	Action string `json:"action,omitempty"`
}

// OrderList is the answer to GET /v1/orders and to POST /v1/orders/thaw.
type OrderList struct {
	Orders []OrderInfo `json:"orders"` // sorted by id
}

// Matches reports whether the request asks to thaw the order o.
func (r ThawRequest) Matches(o OrderInfo) bool {
	switch {
	case r.Action != "" && r.Action != o.Action:
		return false
	case r.ID != 0:
		return r.ID == o.ID
	case o.State == OrderClosed:
		return false
	}
	return r.All || slices.ContainsFunc(o.Nodes, func(p OrderNode) bool { return p.Node == r.Node })
}

// Validate returns an error unless exactly one of ID, Node and All is set.
func (r ThawRequest) Validate() error {
	n := 0
	for _, set := range [...]bool{r.ID != 0, r.Node != "", r.All} {
		if set {
			n++
		}
	}
	if n != 1 {
		return errors.New("to choose the orders, give exactly one of \"id\", \"node\" and \"all\"")
	}
	return nil
}
