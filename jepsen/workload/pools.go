package workload

import (
	"context"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/jepsen/gen"
	"github.com/lockerd/lockerd/jepsen/history"
)

// A request of the workload "pools" takes up to maxTake slots. No count is smaller, so none is refused.
const maxTake = 3

const poolLocks = 3

var poolCounts = []int{maxTake, 4, 6, 8}

// countTime limits a change of a count, so that the clients go on taking slots while a node hangs.
const countTime = time.Second

// usePool changes the count of a pool, or holds slots of one or several pools.
func usePool(ctx context.Context, c *Client, a gen.Action) error {
	round := c.env.poolRound.Load()
	pool := func(i int) string { return fmt.Sprintf("%s.%d", Lock(i%poolLocks), round) }
	lock := pool(a.Locks[0])
	switch {
	case a.Roll < 0.02:
		c.setCount(lock, 0)
	case a.Roll < 0.08:
		c.setCount(lock, pick(c, poolCounts))
	case a.Roll < 0.4:
		return c.hold(ctx, a, func(o *client.Options) {
			o.Locks, o.All, o.Amounts = nil, true, map[string]client.Amount{}
			for i := range pick(c, []int{2, 2, poolLocks}) {
				o.Locks = append(o.Locks, pool(a.Locks[0]+i))
				o.Amounts[o.Locks[i]] = client.Amount{Take: uint32(1 + c.rng.IntN(maxTake)), Slots: uint32(pick(c, poolCounts))}
			}
		})
	default:
		return c.hold(ctx, a, func(o *client.Options) {
			o.Locks, o.Slots, o.Take = []string{lock}, uint32(pick(c, poolCounts)), uint32(1+c.rng.IntN(maxTake))
			o.Priority = pick(c, []int32{0, 0, 1, 2})
		})
	}
	return nil
}

// setCount stores the count of a pool, or clears it with 0.
func (c *Client) setCount(lock string, count int) {
	op := history.Op{Process: c.process, Type: history.Invoke, F: history.Count, Locks: []string{lock}, Slots: count}
	ctx, cancel := context.WithTimeout(context.Background(), countTime)
	defer cancel()
	c.env.Rec.Add(op)
	err := c.env.SetSlots(ctx, c.rng.IntN(len(c.env.Hosts)), lock, count)
	switch failure, ok := errors.AsType[*net.OpError](err); {
	case err == nil:
		op.Type = history.OK
	case ok && failure.Op == "dial":
		op.Type, op.Error = history.Fail, history.Unsent
	default:
		// The count may take effect at any later time, and would excuse too many grants.
		op.Type, op.Error = history.Info, err.Error()
		c.env.poolRound.Add(1)
		c.newIdentity()
	}
	c.env.Rec.Add(op)
}

// parts returns Op.Parts for a request and its grant, which may be empty.
func parts(o client.Options, g client.Grant) map[string]history.Part {
	if o.Amounts == nil {
		return nil
	}
	all := map[string]history.Part{}
	for name, a := range o.Amounts {
		p := history.Part{Slots: int(a.Slots), Take: int(a.Take)}
		for _, n := range g.SlotsOf(name) {
			p.Numbers = append(p.Numbers, int(n))
		}
		all[name] = p
	}
	return all
}
