package orders

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"github.com/lockerd/lockerd/fsm/internal/wire"
	"github.com/lockerd/lockerd/fsm/schema"
)

// Check verifies the invariants I14 to I17. A recovered table has skipped some ids.
func (k *Txn) Check(isRecovered bool) error {
	l := k.orders
	if len(l.Open) > schema.MaxOpenOrders || len(l.Closed) > schema.MaxClosed {
		return fmt.Errorf("I14: %d orders are open, and %d closed ones remembered", len(l.Open), len(l.Closed))
	}
	ended := uint64(l.Last) - uint64(len(l.Open))
	if isRecovered {
		ended = 0
	}
	if l.endedCount() < uint64(len(l.Closed)) || l.endedCount() < ended || l.endedCount() > uint64(l.Last) {
		return fmt.Errorf("I14: %d orders have ended, of %d", l.endedCount(), l.Last)
	}
	ids := make(map[schema.OrderID]bool)
	nonces := make(map[[16]byte]bool)
	last, nodes := schema.OrderID(0), nodeList(k.table.Nodes())
	for i, list := range [...][]*schema.Order{l.Open, l.Closed} {
		parts := 0
		for _, o := range list {
			switch {
			case i == 0 && o.ID <= last:
				return fmt.Errorf("I14: the open orders are not sorted by id: see order %d", o.ID)
			case o.ID == 0 || o.ID > l.Last || ids[o.ID] || nonces[o.Nonce] || o.Nonce == [16]byte{}:
				return fmt.Errorf("I14: the id or the nonce of order %d is invalid, or is not unique", o.ID)
			case (o.State == schema.OrderClosed) != (i == 1):
				return fmt.Errorf("I14: order %d is %v, but is in the wrong list", o.ID, o.State)
			}
			last, ids[o.ID], nonces[o.Nonce] = o.ID, true, true
			parts += len(o.Parts)
			if err := k.checkOrder(o, nodes); err != nil {
				return err
			}
		}
		tooManyOpen := i == 0 && parts > schema.MaxOpenParts
		tooManyRemembered := i == 1 && parts > schema.MaxClosedParts && len(list) > 1
		if tooManyOpen || tooManyRemembered {
			return fmt.Errorf("I14: orders have %d parts", parts)
		}
	}
	return nil
}

// nodeList is sorted by incarnation.
type nodeList []schema.Node

// find returns nil for a node that is gone.
func (list nodeList) find(n schema.Incarnation) *schema.Node {
	i, found := slices.BinarySearchFunc(list, n, func(v schema.Node, n schema.Incarnation) int { return cmp.Compare(v.Incarnation, n) })
	if !found {
		return nil
	}
	return &list[i]
}

func (k *Txn) checkOrder(o *schema.Order, nodes nodeList) error {
	c := schema.OrderOpen{Nonce: o.Nonce, By: o.By, Action: o.Action, Spec: o.Spec, AllNodes: true, Timeout: o.Timeout, Within: o.Within, Fence: o.Fence, ReleaseLock: o.ReleaseLock}
	if err := c.Validate(); err != nil {
		return fmt.Errorf("I14: order %d: %w", o.ID, err)
	}
	if len(o.Parts) == 0 || (o.Reason != schema.OrderOpenStill) != o.IsOver() {
		return fmt.Errorf("I15: order %d has %d parts, state %v and reason %v", o.ID, len(o.Parts), o.State, o.Reason)
	}
	for _, at := range [...]schema.Millis{o.Opened, o.Went, o.First, o.Frozen, o.Ended, o.Closed} {
		if at > k.now {
			return fmt.Errorf("I17: order %d has a timestamp in the future", o.ID)
		}
	}
	if at, ok := o.Deadline(); ok && at <= k.now {
		return fmt.Errorf("I17: order %d should have ended at %d", o.ID, at)
	}
	if !stateFitsParts(o) {
		return fmt.Errorf("I15: order %d is %v, which does not fit the states of its parts", o.ID, o.State)
	}
	if !o.IsOver() {
		if o.Fence != 0 && !k.table.HasHold(o.Fence) {
			return fmt.Errorf("I16: order %d depends on a hold that has ended", o.ID)
		}
		if s := nodes.find(o.Requester); o.Requester != 0 && (s == nil || s.Away) {
			return fmt.Errorf("I16: the requester of order %d is disconnected or gone", o.ID)
		}
	}
	return checkParts(o, nodes)
}

func checkParts(o *schema.Order, all nodeList) error {
	nodes, names := make(map[schema.Incarnation]bool), make(map[string]bool)
	for _, p := range o.Parts {
		if nodes[p.Node] || names[p.Name] || p.Name == "" {
			return fmt.Errorf("I15: order %d has two parts of one node", o.ID)
		}
		nodes[p.Node], names[p.Name] = true, true
		if (p.State == schema.PartThawed) != (p.Cause != schema.ThawNone) {
			return fmt.Errorf("I15: order %d: %s is %v by cause %v", o.ID, wire.Brief(p.Name), p.State, p.Cause)
		}
		if err := checkPart(o, p, all); err != nil {
			return fmt.Errorf("I16: order %d: %s: %w", o.ID, wire.Brief(p.Name), err)
		}
	}
	return nil
}

var (
	errPartGone = errors.New("the node is gone, but its part has not ended")
	errPartAway = errors.New("the node is disconnected or replaced, but the order has not ended")
)

// checkPart verifies that a part agrees with the state of its node: connected, disconnected,
// replaced or gone.
func checkPart(o *schema.Order, p *schema.OrderPart, nodes nodeList) error {
	s := nodes.find(p.Node)
	switch {
	case s == nil && !isFinal(p.State):
		return errPartGone
	case s == nil || o.IsOver():
		return nil
	case s.Away || s.Name != p.Name:
		return errPartAway
	}
	for _, other := range nodes {
		if other.Name == p.Name && other.Incarnation > p.Node {
			return errPartAway
		}
	}
	return nil
}

// stateFitsParts reports whether an order is in the state that follows from its parts.
func stateFitsParts(o *schema.Order) bool {
	switch o.State {
	case schema.OrderPreparing:
		return allPartsAre(o, schema.PartPreparing, schema.PartReady) && !allPartsAre(o, schema.PartReady, schema.PartReady)
	case schema.OrderFreezing:
		return allPartsAre(o, schema.PartReady, schema.PartFrozen) && !allPartsAre(o, schema.PartFrozen, schema.PartFrozen)
	case schema.OrderFrozen:
		return allPartsAre(o, schema.PartFrozen, schema.PartFrozen)
	case schema.OrderThawing:
		return !allPartsAre(o, schema.PartFailed, schema.PartThawed)
	}
	return allPartsAre(o, schema.PartFailed, schema.PartThawed)
}

// endedCount returns how many orders have ended.
func (l *Book) endedCount() (sum uint64) {
	for _, n := range l.Ended {
		sum += n
	}
	return sum
}
