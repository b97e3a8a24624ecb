package fsm

import "slices"

// addPins pins many holds, and lets many requests replace each other.
func (s *script) addPins(c Command) Command {
	if _, joins := c.(NodeJoin); joins || !s.pins {
		return c
	}
	holds := slices.DeleteFunc(s.table.Snapshot().Holds(), func(h *Hold) bool { return h.Failover == 0 })
	switch n := s.next(12); {
	case n < 3 && len(holds) > 0:
		h := holds[s.next(len(holds))]
		return Renew{Owner: h.Owner, Fence: h.Fence, Pin: Pin{Turn: h.Pin.Turn + 1, Pinned: h.isInner() || n == 0}}
	case n == 3:
		a := Acquire{Owner: s.owner(), ID: RequestID{byte(1 + s.next(8))}, Locks: []string{"b"}, Block: true, Process: s.process(), Awaited: s.next(3) == 0}
		a.Extras = Extras{Notice: 40, Failover: Millis(s.next(3) * 50), Terms: &Terms{Newest: true, Replace: true}}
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

func twinAwaits(h Hold) bool {
	byOtherJob := h.Ending != nil && (h.Ending.Cause == CauseReplaced || h.isInner() && h.Ending.Cause != CauseBroken)
	return h.Details().Awaited && (h.showsTicket() || byOtherJob)
}

// outlasted reports whether any hold below f stays after the end of its parent.
func (t *twin) outlasted(f Fence) bool {
	return slices.ContainsFunc(t.holds, func(g Hold) bool { return t.within(g.Under(), f) && (g.showsTicket() || g.Detail.Awaited) })
}
