package fsm

import (
	"slices"

	"github.com/lockerd/lockerd/fsm/schema"
)

// addPins pins many holds, and lets many requests replace each other.
func (s *script) addPins(c schema.Command) schema.Command {
	if _, joins := c.(schema.NodeJoin); joins || !s.pins {
		return c
	}
	holds := slices.DeleteFunc(s.table.Snapshot().Holds(), func(h *schema.Hold) bool { return h.Failover == 0 })
	switch n := s.next(12); {
	case n < 3 && len(holds) > 0:
		h := holds[s.next(len(holds))]
		return schema.Renew{Owner: h.Owner, Fence: h.Fence, Pin: schema.Pin{Turn: h.Pin.Turn + 1, Pinned: h.IsInner() || n == 0}}
	case n == 3:
		a := schema.Acquire{Owner: s.owner(), ID: schema.RequestID{byte(1 + s.next(8))}, Locks: []string{"b"}, Block: true, Process: s.process(), Awaited: s.next(3) == 0}
		a.Extras = schema.Extras{Notice: 40, Failover: schema.Millis(s.next(3) * 50), Terms: &schema.Terms{Newest: true, Replace: true}}
		return a
	}
	return c
}

func (t *twin) awaitPinned() {
	for i, h := range t.holds {
		d := h.Details()
		othersCanEndIt := d.Replace || h.Under() != 0
		if t.format >= 11 && othersCanEndIt && (h.Pin.Pinned || h.Stranded()) {
			d.Awaited, t.holds[i].Detail = true, &d
		}
	}
}

func twinAwaits(h schema.Hold) bool {
	byOtherJob := h.Ending != nil && (h.Ending.Cause == schema.CauseReplaced || h.IsInner() && h.Ending.Cause != schema.CauseBroken)
	return h.Details().Awaited && (h.ShowsTicket() || byOtherJob)
}

// outlasted reports whether any hold below f stays after the end of its parent.
func (t *twin) outlasted(f schema.Fence) bool {
	return slices.ContainsFunc(t.holds, func(g schema.Hold) bool { return t.within(g.Under(), f) && (g.ShowsTicket() || g.Detail.Awaited) })
}
