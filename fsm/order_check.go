package fsm

import (
	"errors"
	"fmt"

	"github.com/lockerd/lockerd/fsm/internal/wire"
	"github.com/lockerd/lockerd/fsm/schema"
)

func (m *Machine) checkOrders() error {
	l := &m.orders
	if len(l.open) > schema.MaxOpenOrders || len(l.closed) > schema.MaxClosed {
		return fmt.Errorf("I14: %d orders are open, and %d closed ones remembered", len(l.open), len(l.closed))
	}
	ended := uint64(l.last) - uint64(len(l.open))
	if m.floor != 0 {
		ended = 0 // Recover has skipped ids
	}
	if l.endedCount() < uint64(len(l.closed)) || l.endedCount() < ended || l.endedCount() > uint64(l.last) {
		return fmt.Errorf("I14: %d orders have ended, of %d", l.endedCount(), l.last)
	}
	ids := make(map[schema.OrderID]bool)
	nonces := make(map[[16]byte]bool)
	last := schema.OrderID(0)
	for i, list := range [...][]*schema.Order{l.open, l.closed} {
		parts := 0
		for _, o := range list {
			switch {
			case i == 0 && o.ID <= last:
				return fmt.Errorf("I14: the open orders are not sorted by id: see order %d", o.ID)
			case o.ID == 0 || o.ID > l.last || ids[o.ID] || nonces[o.Nonce] || o.Nonce == [16]byte{}:
				return fmt.Errorf("I14: the id or the nonce of order %d is invalid, or is not unique", o.ID)
			case (o.State == schema.OrderClosed) != (i == 1):
				return fmt.Errorf("I14: order %d is %v, but is in the wrong list", o.ID, o.State)
			}
			last, ids[o.ID], nonces[o.Nonce] = o.ID, true, true
			parts += len(o.Parts)
			if err := m.checkOrder(o); err != nil {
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

func (m *Machine) checkOrder(o *schema.Order) error {
	c := schema.OrderOpen{Nonce: o.Nonce, By: o.By, Action: o.Action, Spec: o.Spec, AllNodes: true, Timeout: o.Timeout, Within: o.Within, Fence: o.Fence, ReleaseLock: o.ReleaseLock}
	if err := c.Validate(); err != nil {
		return fmt.Errorf("I14: order %d: %w", o.ID, err)
	}
	if len(o.Parts) == 0 || (o.Reason != schema.OrderOpenStill) != o.IsOver() {
		return fmt.Errorf("I15: order %d has %d parts, state %v and reason %v", o.ID, len(o.Parts), o.State, o.Reason)
	}
	for _, at := range [...]schema.Millis{o.Opened, o.Went, o.First, o.Frozen, o.Ended, o.Closed} {
		if at > m.now {
			return fmt.Errorf("I17: order %d has a timestamp in the future", o.ID)
		}
	}
	if at, ok := o.Deadline(); ok && at <= m.now {
		return fmt.Errorf("I17: order %d should have ended at %d", o.ID, at)
	}
	if !stateFitsParts(o) {
		return fmt.Errorf("I15: order %d is %v, which does not fit the states of its parts", o.ID, o.State)
	}
	if !o.IsOver() {
		if o.Fence != 0 && m.holds.byKey.get(uint64(o.Fence)) == nil {
			return fmt.Errorf("I16: order %d depends on a hold that has ended", o.ID)
		}
		if s := m.session(o.Requester); o.Requester != 0 && (s == nil || s.node.Away) {
			return fmt.Errorf("I16: the requester of order %d is disconnected or gone", o.ID)
		}
	}
	return m.checkParts(o)
}

func (m *Machine) checkParts(o *schema.Order) error {
	nodes, names := make(map[schema.Incarnation]bool), make(map[string]bool)
	for _, p := range o.Parts {
		if nodes[p.Node] || names[p.Name] || p.Name == "" {
			return fmt.Errorf("I15: order %d has two parts of one node", o.ID)
		}
		nodes[p.Node], names[p.Name] = true, true
		if (p.State == schema.PartThawed) != (p.Cause != schema.ThawNone) {
			return fmt.Errorf("I15: order %d: %s is %v by cause %v", o.ID, wire.Brief(p.Name), p.State, p.Cause)
		}
		if err := m.checkPart(o, p); err != nil {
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
func (m *Machine) checkPart(o *schema.Order, p *schema.OrderPart) error {
	s := m.session(p.Node)
	switch {
	case s == nil && !isFinal(p.State):
		return errPartGone
	case s == nil || o.IsOver():
		return nil
	case s.node.Away || s.node.Name != p.Name:
		return errPartAway
	}
	for _, other := range m.sessions {
		if other.node.Name == p.Name && other.node.Incarnation > p.Node {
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
func (l *orders) endedCount() (sum uint64) {
	for _, n := range l.ended {
		sum += n
	}
	return sum
}
