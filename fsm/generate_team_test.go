package fsm

import (
	"math/rand"

	"github.com/lockerd/lockerd/fsm/schema"
)

// team turns the commands of a script into those of a few users who flood the same pools.
type team struct {
	dice               *rand.Rand
	caps, fair, limits bool
}

func (v team) pool(name string) schema.SetSlots {
	c := schema.SetSlots{Lock: name, Count: uint32(2 + v.dice.Intn(4)), Fair: v.fair && v.dice.Intn(5) > 0}
	if v.caps {
		c.PerUser = [...]uint32{0, 1, 2, 2, 2, 3}[v.dice.Intn(6)]
	}
	if v.limits && v.dice.Intn(4) == 0 {
		c.MaxHold = schema.Millis(1 + v.dice.Intn(300))
	}
	return c
}

func (v team) vary(e schema.Entry, m *Machine) schema.Entry {
	for i := range e.Proposals {
		e.Proposals[i].Command = v.command(e.Proposals[i].Command, m)
	}
	return e
}

func (v team) command(c schema.Command, m *Machine) schema.Command {
	dice := v.dice
	a, isAcquire := c.(schema.Acquire)
	count, isCount := c.(schema.SetSlots)
	switch n := dice.Intn(20); {
	case len(m.pools) < 2:
		return v.pool([...]string{"a", "b"}[dice.Intn(2)])
	case isCount && n > 2:
		return v.pool(count.Lock)
	case !isAcquire && n < 2 && len(m.holds.claims) > 0:
		return schema.Release{Fence: m.holds.claims[dice.Intn(len(m.holds.claims))].hold.Fence}
	case !isAcquire && n < 4 && len(m.waits.claims) > 0: // a repeat, perhaps through another node or from another host
		a = m.waits.claims[dice.Intn(len(m.waits.claims))].wait.Request
		a.Process.Host = [...]string{"h1", "h2"}[dice.Intn(2)]
		return a
	case !isAcquire && n < 10:
		return v.flood(schema.Acquire{Owner: "job", Block: true, Process: schema.Process{Host: [...]string{"h1", "h2", "h3"}[dice.Intn(3)]}})
	case isAcquire && n < 14 && a.Parent() == 0 && !a.Job.Resumes: // the twin does not tell the continuations of users apart
		return v.flood(a)
	}
	return c
}

// flood makes a request take slots: of one pool, of either of two, of both, or beside a lock that few others want.
func (v team) flood(a schema.Acquire) schema.Acquire {
	dice, terms := v.dice, a.Wants()
	a.User, a.ID = [...]string{"ann", "ann", "ann", "bob", "bob", "eve"}[dice.Intn(6)], schema.RequestID{7, byte(dice.Intn(256))}
	a.Mode, a.Slots, a.Amounts, a.Once, a.Retry, a.Terms = schema.Slots, 4, nil, 0, false, &terms
	terms.Take, terms.Replace = uint32(1+dice.Intn(5)/4), false
	switch a.Locks, a.Choice = []string{"a"}, schema.Choice(dice.Intn(2)); dice.Intn(6) {
	case 0:
		a.Locks = []string{"b"}
	case 1:
		a.Locks = []string{"b", "a"}
	case 2, 3:
		a.Locks, a.Amounts = []string{"a", string(rune('c' + dice.Intn(1+dice.Intn(20))))}, []schema.Amount{{Take: terms.Take}, {}}
		a.Mode, a.Slots, a.Choice, terms.Take = schema.Exclusive, 0, schema.All, 0
		if terms == (schema.Terms{}) {
			a.Terms = nil
		}
	}
	return a
}
