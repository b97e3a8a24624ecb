package fsm

import (
	"fmt"
	"slices"

	"github.com/lockerd/lockerd/fsm/internal/wire"
	"github.com/lockerd/lockerd/fsm/schema"
)

// removeServer keeps the servers in the order in which their removal was decided. It changes a
// copy of the list, since snapshots share the old one.
func (m *Machine) removeServer(c schema.RemoveServer) schema.Result {
	list := slices.Clone(m.removed)
	i := slices.IndexFunc(list, func(r schema.RemoveServer) bool { return r.ID == c.ID })
	switch {
	case i >= 0:
		list[i].Out = list[i].Out || c.Out
	case len(list) >= schema.MaxRemoved:
		list = append(list[1:], c)
	default:
		list = append(list, c)
	}
	m.removed = list
	if c.Name != "" {
		m.orderClerk().NameLost(c.Name, schema.OrderNodeLeft)
		m.grantWaiters()
	}
	return schema.Result{}
}

// Removed returns the servers that were removed, or will be, in the order of these decisions.
// The caller must not change the list.
func (m *View) Removed() []schema.RemoveServer { return m.removed }

// leastRemoved is how many bytes a removed server takes at least.
const leastRemoved = 5

func readRemoved(r *wire.Reader, m *Machine) {
	ordersFollow := len(r.Rest) > 1 && r.Rest[0] == 0 && r.Rest[1] == 0
	if r.Err != nil || len(r.Rest) == 0 || ordersFollow {
		return // no removed servers
	}
	marker := r.Byte()
	if marker != 0 {
		r.Fail("unknown data after the list of disconnected nodes")
	}
	n := r.Count(schema.MaxRemoved, leastRemoved, "removed servers")
	if r.Err == nil && n == 0 {
		r.Fail("the list of removed servers is empty")
	}
	for range n {
		c := wire.ReadFields(r, (*schema.RemoveServer).Fields)
		if r.Err != nil {
			return
		}
		m.removed = append(m.removed, c)
	}
}

func (m checker) checkRemoved() error {
	ids := make(map[string]bool, len(m.removed))
	for _, c := range m.removed {
		if err := c.Validate(); err != nil {
			return fmt.Errorf("I13: %w", err)
		}
		ids[c.ID] = true
	}
	if len(ids) != len(m.removed) || len(ids) > schema.MaxRemoved {
		return fmt.Errorf("I13: %d servers removed, with %d distinct ids; want no duplicates, and at most %d servers", len(m.removed), len(ids), schema.MaxRemoved)
	}
	return nil
}
