package fsm

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
)

const (
	// maxServerText is the greatest length of a server's id, name and address, in bytes. It
	// leaves room for a host name and a port.
	maxServerText = 512

	// maxRemoved is the number of removed servers that the table remembers. If there are more,
	// it forgets the oldest.
	maxRemoved = 1024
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

func (c RemoveServer) validate() error {
	if c.ID == "" {
		return errNoServer
	}
	return cmp.Or(
		checkText("server's id", c.ID, maxServerText),
		checkText("server's name", c.Name, maxServerText),
		checkText("server's address", c.Addr, maxServerText),
	)
}

// removeServer keeps the servers in the order in which their removal was decided. It changes a
// copy of the list, since snapshots share the old one.
func (m *Machine) removeServer(c RemoveServer) Result {
	list := slices.Clone(m.removed)
	i := slices.IndexFunc(list, func(r RemoveServer) bool { return r.ID == c.ID })
	switch {
	case i >= 0:
		list[i].Out = list[i].Out || c.Out
	case len(list) >= maxRemoved:
		list = append(list[1:], c)
	default:
		list = append(list, c)
	}
	m.removed = list
	if c.Name != "" {
		m.nameLost(c.Name, OrderNodeLeft)
		m.grantWaiters()
	}
	return Result{}
}

// Removed returns the servers that were removed, or will be, in the order of these decisions.
// The caller must not change the list.
func (m *Machine) Removed() []RemoveServer { return m.removed }

// leastRemoved is how many bytes a removed server takes at least.
const leastRemoved = 5

// appendRemoved writes the removed servers into a snapshot: a zero byte and then the list. The zero
// byte distinguishes this section from the optional list of disconnected nodes before it, which begins
// with a count that is never zero. Without removed servers, appendRemoved writes nothing.
func appendRemoved(b []byte, list []RemoveServer) []byte {
	if len(list) == 0 {
		return b
	}
	b = binary.AppendUvarint(append(b, 0), uint64(len(list)))
	for _, c := range list {
		b = appendFields(b, c, (*RemoveServer).fields)
	}
	return b
}

func (r *reader) removed(m *Machine) {
	ordersFollow := len(r.b) > 1 && r.b[0] == 0 && r.b[1] == 0
	if r.err != nil || len(r.b) == 0 || ordersFollow {
		return // no removed servers
	}
	marker := r.byte()
	if marker != 0 {
		r.fail("unknown data after the list of disconnected nodes")
	}
	n := r.count(maxRemoved, leastRemoved, "removed servers")
	if r.err == nil && n == 0 {
		r.fail("the list of removed servers is empty")
	}
	for range n {
		c := readFields(r, (*RemoveServer).fields)
		if r.err != nil {
			return
		}
		m.removed = append(m.removed, c)
	}
}

func (m *Machine) checkRemoved() error {
	ids := make(map[string]bool, len(m.removed))
	for _, c := range m.removed {
		if err := c.validate(); err != nil {
			return fmt.Errorf("I13: %w", err)
		}
		ids[c.ID] = true
	}
	if len(ids) != len(m.removed) || len(ids) > maxRemoved {
		return fmt.Errorf("I13: %d servers removed, with %d distinct ids; want no duplicates, and at most %d servers", len(m.removed), len(ids), maxRemoved)
	}
	return nil
}
