package replica

import (
	"slices"

	"github.com/lockerd/lockerd/fsm/schema"
)

// Removals are the servers that were removed from the cluster, or are still to be removed.
type Removals []schema.RemoveServer

// Get returns the removal of the server with an id.
func (r Removals) Get(id string) (schema.RemoveServer, bool) {
	i := slices.IndexFunc(r, func(c schema.RemoveServer) bool { return c.ID == id })
	if i < 0 {
		return schema.RemoveServer{}, false
	}
	return r[i], true
}

// IsComplete reports whether a removed server is out of Raft's configuration.
func (r Removals) IsComplete(id string) bool {
	c, ok := r.Get(id)
	return ok && c.Out
}

// Find returns the removed server with the given id, name or address. If several removed servers
// had that name or address, Find returns the latest.
func (r Removals) Find(what string) (schema.RemoveServer, bool) {
	if c, ok := r.Get(what); ok {
		return c, true
	}
	for _, c := range slices.Backward(r) {
		if what != "" && (c.Name == what || c.Addr == what) {
			return c, true
		}
	}
	return schema.RemoveServer{}, false
}
