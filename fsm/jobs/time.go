package jobs

import (
	"math"

	"github.com/lockerd/lockerd/fsm/schema"
)

// CallAtGrant returns the Call for a hold that begins now. w is its waiter, or nil.
func (t Time) CallAtGrant(c schema.Call, w *schema.Wait) schema.Call {
	if !c.Stated() || w == nil {
		return c
	}
	waited := t.Unix - min(t.Unix, w.Asked.Unix)
	if t.Format >= schema.FormatSameJob {
		waited = t.Clock.Between(w.Since, t.Now)
	}
	age := schema.Millis(c.Age) + waited
	if t.Format >= schema.FormatLedger && w.Request.Wants().Newest { // its Since may be that of a waiter that it has replaced
		beforeAsking := schema.Millis(c.Age) - min(schema.Millis(c.Age), w.Request.Age)
		age = min(age, beforeAsking+w.Waited(t.Ago(0)))
	}
	c.Age = uint32(min(age, math.MaxUint32))
	return c
}

// SteadyTime adds to one of the table's times all that the table had missed until then. Unlike the Unix time, the
// result never goes back. It is 0 below FormatSameJob.
func (t Time) SteadyTime(at schema.Millis) schema.Millis {
	if t.Format < schema.FormatSameJob {
		return 0
	}
	return at + t.Clock.MissedBy(at)
}

// callBegan returns the time at which the call of a hold began, on the clock of granted. It is 0 if that is too long ago.
func callBegan(c *schema.Call, granted schema.Millis) schema.Millis {
	if c.Age == math.MaxUint32 {
		return 0
	}
	return granted - min(granted, schema.Millis(c.Age))
}
