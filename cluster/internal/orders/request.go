package orders

import (
	"crypto/rand"
	"fmt"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/fsm/schema"
)

// defaultTimeout is the timeout of an order whose request does not give one.
const defaultTimeout = schema.Millis(60_000)

// OpenCommand turns a request into a command for the table.
func OpenCommand(r api.OrderRequest, by string) (schema.OrderOpen, error) {
	c := schema.OrderOpen{
		By: by, Action: r.Action, Spec: r.Spec, Nodes: r.Nodes, AllNodes: r.All,
		Within: schema.Millis(r.WithinMS), Attached: r.Attached, Fence: schema.Fence(r.Fence), ReleaseLock: r.ReleaseLock,
	}
	rand.Read(c.Nonce[:])
	switch {
	case r.TimeoutMS == 0:
		c.Timeout = defaultTimeout
	case r.TimeoutMS > 0:
		c.Timeout = schema.Millis(r.TimeoutMS)
	}
	if err := schema.Validate(c); err != nil {
		return c, api.Refusal(err.Error())
	}
	return c, nil
}

// NotFound returns the error for a thaw request that names an id, but matches no known order. Either
// the id is unknown, or the order with this id has another action.
func NotFound(r api.ThawRequest, all []api.OrderInfo) error {
	for _, o := range all {
		if o.ID == r.ID {
			return api.Refusal(fmt.Sprintf("order %d is a %s, not a %s", o.ID, o.Action, r.Action))
		}
	}
	return api.Refusal(fmt.Sprintf("there is no order %d, or it was closed long ago", r.ID))
}
