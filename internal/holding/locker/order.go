package locker

import (
	"context"

	"github.com/lockerd/lockerd/transport"
)

// This file lets a call of Lock wait for the earlier calls of its line: see package lineup.

// way is equal for requests that a node passes on in their order. It paces returning waiters apart from all others.
type way struct {
	at       endpoint
	returned bool
}

// awaitOrder returns when the request may go to the server of c.
func (a *attempt) awaitOrder(ctx context.Context, c *conn) (transport.Order, error) {
	if a.opts.Place == nil {
		return transport.Order{}, nil
	}
	if a.opts.Place.IsBehind() {
		err := c.handshake(ctx)
		if err != nil {
			return transport.Order{}, err
		}
	}
	return a.opts.Place.Await(ctx, way{c.at, a.retries.hadOutage()}, c.proto == 2)
}
