package schema

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"github.com/lockerd/lockerd/fsm/internal/wire"
)

// This file has the orders to several nodes, and their commands. A part is one node's share of an order. Package orders has
// the rules.

// OrderID is the number of an order. Each new order gets the next number. A number is never
// reused. Zero means none.
type OrderID uint64

// Bounds of orders.
const (
	MaxOrderAction = 32       // bytes
	MaxOrderSpec   = 8 << 10  // bytes
	MaxOrderNodes  = 1024     // entries of OrderOpen.Nodes; the limit does not apply to AllNodes
	MaxOrderNames  = 64 << 10 // bytes of all entries of OrderOpen.Nodes together
	MaxOrderText   = 1024     // bytes of OrderReport.Text
	MaxOpenOrders  = 64
	MaxClosed      = 100 // how many closed orders are remembered: the latest ones

	// MaxOrderTimeout is 365 days, so that a deadline cannot overflow on any clock, in any time unit.
	MaxOrderTimeout = Millis(365 * 24 * 60 * 60 * 1000)

	MaxOpenParts   = 16_384 // parts of all open orders together
	MaxClosedParts = 8_192  // parts of all remembered closed orders; the latest order is kept even if it exceeds this

	// OrderPrepare is how long the nodes may take to get ready. It is longer than
	// freezer.DefaultHookTimeout, so that a node has time to report a slow hook.
	OrderPrepare = Millis(60_000)

	// orderFreeze is how long the nodes may take to freeze once all are ready, unless
	// OrderOpen.Within is set.
	orderFreeze = Millis(60_000)
)

// OrderState is the state of an order. It only moves forward.
type OrderState uint8

const (
	OrderPreparing OrderState = iota // the nodes check whether they can freeze; nothing is frozen yet
	OrderFreezing                    // all nodes are ready, and freeze now
	OrderFrozen                      // all nodes are frozen
	OrderThawing                     // the order has ended; some nodes have not reported yet that they have thawed
	OrderClosed                      // the order has ended, and nothing is frozen on any node
)

func (s OrderState) String() string {
	return word(int(s), "preparing", "freezing", "frozen", "thawing", "closed")
}

// OrderReason says why an order has ended.
type OrderReason uint8

const (
	OrderOpenStill OrderReason = iota // the order has not ended
	OrderThawed                       // the user Order.Who has asked for the thaw
	OrderDeadline                     // the deadline passed; if a node's own clock showed this first, Who names it
	OrderRequester                    // the requester has gone; or its node, which Who names, is disconnected or gone
	OrderFailed                       // Text says why; Who is the node that failed, or empty if nodes were too slow
	OrderNodeAway                     // a node is disconnected from the leader; Who names it
	OrderNodeGone                     // a node is gone ([NodeGone]), or was restarted; Who names it
	OrderNodeLeft                     // a node was stopped or removed; Who names it
	OrderQuorum                       // a node lost contact with the leader, and thawed by itself; Who names it
	OrderLock                         // the order's hold (Order.Fence) has ended
)

func (r OrderReason) String() string {
	return word(int(r), "none", "thawed", "deadline", "requester", "failed", "node away", "node gone", "node left", "quorum", "lock")
}

// PartState is the state of one node's part of an order. It only moves forward. The last two
// states are final: nothing is frozen on that node.
type PartState uint8

const (
	PartPreparing PartState = iota
	PartReady
	PartFrozen
	PartFailed
	PartThawed
)

func (s PartState) String() string {
	return word(int(s), "preparing", "ready", "frozen", "failed", "thawed")
}

// ThawCause says why a node has thawed.
type ThawCause uint8

const (
	ThawNone     ThawCause = iota
	ThawAsked              // the order had ended
	ThawDeadline           // the order's deadline passed on the node's own clock
	ThawQuorum             // the node was disconnected from the leader
	ThawGuard              // the freeze failed, or lost its guard (the process that thaws if lockerd dies)
	ThawStopping           // the node's lockerd is stopping
	ThawGone               // set by the table, not reported: the node is gone, so nothing is frozen there
	ThawLocal              // a user has thawed the node's part on the host itself
)

func (c ThawCause) String() string {
	return word(int(c), "none", "asked", "deadline", "quorum", "guard", "stopping", "gone", "local")
}

// Order is a request to nodes to do something, with its state and its result. The fields from Nonce
// to ReleaseLock come from the [OrderOpen]. An Order and its parts are immutable once readers can
// see them: a change makes a new Order.
type Order struct {
	ID          OrderID
	Nonce       [16]byte
	By          string
	Action      string
	Spec        []byte
	Timeout     Millis      // counted from when all nodes were ready (the field Went); 0 = none
	Within      Millis      // longest time from Went to Frozen; 0 = orderFreeze
	Requester   Incarnation // the order ends when this node is disconnected or gone; 0 without OrderOpen.Attached
	Fence       Fence       // the order ends when the hold with this fence ends; 0 = none
	ReleaseLock bool        // the hold with this fence is released when the order is closed

	State  OrderState
	Reason OrderReason
	Who    string // see OrderReason
	Text   string
	Parts  []*OrderPart // in the sequence of OrderOpen.Nodes; with AllNodes, sorted by incarnation

	// The times of the order's steps. Went is when all nodes were ready, First when the first node
	// was frozen, and Frozen when all were. A time is zero if its step has not happened, but a step
	// can also happen at time zero.
	Opened, Went, First, Frozen, Ended, Closed Millis
}

// OrderPart is the state of an order on one of its nodes.
type OrderPart struct {
	Node  Incarnation
	Name  string
	State PartState
	Text  string    // what is frozen, or why it is not
	Took  Millis    // how long the freeze took, by the node's clock
	Cause ThawCause // with PartThawed: why the node has thawed
}

// Part returns the part of a node, nil if it has none.
func (o *Order) Part(n Incarnation) *OrderPart {
	if i := o.PartIndex(n); i >= 0 {
		return o.Parts[i]
	}
	return nil
}

// For returns a copy of the order with only the part of node n. It returns nil if n has no
// part in the order.
func (o *Order) For(n Incarnation) *Order {
	p := o.Part(n)
	if p == nil {
		return nil
	}
	own := *o
	own.Parts = []*OrderPart{p}
	return &own
}

// PartIndex returns the position of a node's part in Parts, or -1.
func (o *Order) PartIndex(n Incarnation) int {
	return slices.IndexFunc(o.Parts, func(p *OrderPart) bool { return p.Node == n })
}

// IsOver reports whether the order has ended. Its nodes have thawed, or are about to thaw.
func (o *Order) IsOver() bool { return o.State >= OrderThawing }

// Deadline returns when the order ends by itself; ok is false if it does not.
func (o *Order) Deadline() (at Millis, ok bool) {
	switch o.State {
	case OrderPreparing:
		return Expiry(o.Opened, OrderPrepare)
	case OrderFreezing:
		at, ok = Expiry(o.Went, o.FreezeTime())
		if end, timed := Expiry(o.Went, o.Timeout); timed && end < at {
			return end, true
		}
		return at, ok
	case OrderFrozen:
		return Expiry(o.Went, o.Timeout)
	}
	return 0, false
}

// FreezeTime is how long the nodes may take to freeze.
func (o *Order) FreezeTime() Millis {
	if o.Within == 0 {
		return orderFreeze
	}
	return o.Within
}

// OrderOpen asks nodes to do something. Either all of them do it, or none. The answer has the order's
// id in Result.Order. A request that repeats a Nonce gets the same order. A name in Nodes refers to the
// node that joined last under that name. If that node is not connected, the request is refused.
type OrderOpen struct {
	Nonce       [16]byte
	By          string // the user who asks
	Action      string
	Spec        []byte   // what exactly to do; only the nodes read it
	Nodes       []string // by name
	AllNodes    bool     // all nodes that are not gone; refused if one is disconnected
	Timeout     Millis   // counted from when all are ready; at most MaxOrderTimeout; 0 = none
	Within      Millis   // time for the nodes to freeze, once all are ready; at most MaxOrderTimeout; 0 = 60 s
	Attached    bool     // the order ends when the requester's node is disconnected or gone
	Fence       Fence    // the order ends when this hold ends; 0 = none
	ReleaseLock bool     // release the hold with this fence when the order is closed
}

// OrderReport reports the state of a node's part of an order. The node itself sends it.
type OrderReport struct {
	Order OrderID
	Node  Incarnation
	State PartState
	Text  string
	Took  Millis    // with PartFrozen: how long the freeze took, by the node's clock
	Cause ThawCause // with PartThawed: why the node has thawed
}

// OrderEnd ends an order, so that its nodes thaw. Reason is one of three values:
//
//   - OrderThawed: a user has asked for the thaw. By names the user.
//   - OrderRequester: the requester of the order has gone.
//   - OrderNodeAway: the leader has not heard from a node about this order for too long. By names
//     the node.
type OrderEnd struct {
	Order  OrderID
	By     string
	Reason OrderReason
}

func (OrderOpen) kind() byte { return kindOrderOpen }

func (OrderReport) kind() byte { return kindOrderReport }

func (OrderEnd) kind() byte { return kindOrderEnd }

var (
	errOrderNonce   = errors.New("an order needs a nonce")
	errOrderBy      = errors.New("an order needs the name of the user who asks for it")
	errOrderAction  = errors.New("an order needs an action")
	errOrderNodes   = errors.New("an order needs either a list of nodes, or all nodes")
	errOrderNode    = errors.New("the name of a node is empty")
	errOrderFence   = errors.New("an order that is to release a lock needs the fence of the lock's hold")
	errOrderNone    = errors.New("the id of the order is missing")
	errOrderState   = errors.New("a node cannot report this state or this cause")
	errOrderTimeout = errors.New("a time limit of an order is at most 365 days; for a longer time, give no timeout")
	errOrderReason  = errors.New("an order cannot be ended for this reason")
)

// Validate checks the command by itself, without the limits of its encoding.
func (c OrderOpen) Validate() error {
	switch {
	case c.Nonce == [16]byte{}:
		return errOrderNonce
	case c.By == "":
		return errOrderBy
	case c.Action == "":
		return errOrderAction
	case len(c.Nodes) > 0 == c.AllNodes:
		return errOrderNodes
	case c.ReleaseLock && c.Fence == 0:
		return errOrderFence
	case c.Timeout > MaxOrderTimeout || c.Within > MaxOrderTimeout:
		return errOrderTimeout
	case len(c.Spec) > MaxOrderSpec:
		return fmt.Errorf("the specification of the order has %d bytes; at most %d are allowed", len(c.Spec), MaxOrderSpec)
	case len(c.Nodes) > MaxOrderNodes:
		return fmt.Errorf("%d nodes are named; at most %d are allowed, unless the order is for all nodes", len(c.Nodes), MaxOrderNodes)
	}
	size := 0
	seen := make(map[string]bool, len(c.Nodes))
	for _, name := range c.Nodes {
		if name == "" {
			return errOrderNode
		}
		if seen[name] {
			return fmt.Errorf("node %s is named twice", wire.Brief(name))
		}
		if err := wire.CheckText("node name", name, MaxHost); err != nil {
			return err
		}
		seen[name] = true
		size += len(name)
	}
	if size > MaxOrderNames {
		return fmt.Errorf("the names of the nodes have %d bytes together; at most %d are allowed", size, MaxOrderNames)
	}
	return cmp.Or(wire.CheckText("user name", c.By, MaxOwner), wire.CheckText("action", c.Action, MaxOrderAction))
}

func (c OrderReport) validate() error {
	switch {
	case c.Order == 0:
		return errOrderNone
	case c.State == PartPreparing || c.State > PartThawed || c.Cause > ThawLocal, c.Cause == ThawGone, (c.State == PartThawed) != (c.Cause != ThawNone):
		return errOrderState
	case c.Took > MaxOrderTimeout:
		return errOrderTimeout
	}
	return wire.CheckText("report", c.Text, MaxOrderText)
}

func (c OrderEnd) validate() error {
	switch {
	case c.Order == 0:
		return errOrderNone
	case c.Reason != OrderThawed && c.Reason != OrderRequester && c.Reason != OrderNodeAway:
		return errOrderReason
	case c.Reason != OrderRequester && c.By == "":
		return errOrderBy
	}
	return wire.CheckText("user name", c.By, MaxOwner)
}

// OrdersEnded says how many orders have ended so far, by reason.
type OrdersEnded [OrderLock + 1]uint64
