package workload

import (
	"context"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/lockerd/lockerd/client"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
	"github.com/lockerd/lockerd/jepsen/internal/gen"
	"github.com/lockerd/lockerd/jepsen/internal/history"
)

// A request of the workload "pools" takes up to maxTake slots. No count is smaller, so none is refused.
const maxTake = 3

const poolLocks = 3

// poolUsers is the number of users to whom the clients belong.
const poolUsers = 3

var poolCounts = []int{maxTake, 4, 6, 8}

// countTime limits a change of a pool, so that the clients go on taking slots while a node hangs.
const countTime = time.Second

// stoppedFor is how long a slot stays stopped, unless a fault delays its resume.
const stoppedFor = 400 * time.Millisecond

// usePool changes the count of a pool, stops one of its slots, or holds slots of one or several pools.
func usePool(ctx context.Context, c *Client, a gen.Action) error {
	c.user = fmt.Sprintf("u_%d_user%d", c.process, c.process%poolUsers)
	round := c.env.poolRound.Load()
	pool := func(i int) string { return fmt.Sprintf("%s.%d", Lock(i%poolLocks), round) }
	lock := pool(a.Locks[0])
	switch {
	case a.Roll < 0.02:
		c.setCount(lock, 0)
	case a.Roll < 0.05 && c.env.SetPool != nil:
		c.switchFair(lock, pick(c, poolCounts), a.Roll < 0.04)
	case a.Roll < 0.08:
		c.setCount(lock, pick(c, poolCounts))
	case a.Roll < 0.11:
		c.stopSlot(ctx, lock, c.rng.IntN(maxTake))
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
	c.changePool(history.Op{F: history.Count, Locks: []string{lock}, Slots: count}, func(ctx context.Context, node int) (bool, error) {
		return false, c.env.SetSlots(ctx, node, lock, count)
	})
}

func (c *Client) switchFair(lock string, count int, fair bool) {
	c.changePool(history.Op{F: history.Count, Locks: []string{lock}, Slots: count, Fair: fair}, func(ctx context.Context, node int) (bool, error) {
		return false, c.env.SetPool(ctx, node, lock, count, fair)
	})
}

// stopSlot stops a slot for a while. It repeats the resume until it has an answer, because large requests wait for it.
func (c *Client) stopSlot(ctx context.Context, lock string, slot int) {
	send := func(f string) (answered bool) {
		return c.changePool(history.Op{F: f, Locks: []string{lock}, Numbers: []int{slot}}, func(ctx context.Context, node int) (bool, error) {
			return c.env.StopSlot(ctx, node, lock, slot, f == history.StopSlot)
		})
	}
	send(history.StopSlot)
	for {
		ended := ctxtime.Sleep(ctx, stoppedFor)
		answered := send(history.ResumeSlot)
		if answered || ended != nil {
			return
		}
		c.env.poolRound.Add(1) // otherwise small requests could pass a large one for so long that it seems to starve
	}
}

// changePool sends an administrator's request to some node, and records it.
func (c *Client) changePool(op history.Op, send func(ctx context.Context, node int) (refused bool, err error)) (answered bool) {
	op.Process, op.Type = c.process, history.Invoke
	ctx, cancel := context.WithTimeout(context.Background(), countTime)
	defer cancel()
	c.env.Rec.Add(op)
	refused, err := send(ctx, c.rng.IntN(len(c.env.Hosts)))
	switch failure, ok := errors.AsType[*net.OpError](err); {
	case err == nil:
		op.Type = history.OK
	case refused:
		op.Type, op.Error = history.Fail, err.Error()
	case ok && failure.Op == "dial":
		op.Type, op.Error = history.Fail, history.Unsent
	default:
		// The change may take effect at any later time, and would excuse too many grants.
		op.Type, op.Error = history.Info, err.Error()
		c.env.poolRound.Add(1)
		c.newIdentity()
	}
	c.env.Rec.Add(op)
	return err == nil || refused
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
