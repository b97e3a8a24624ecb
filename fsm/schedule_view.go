package fsm

// Schedule sums up the remembered runs with Once of a lock.
type Schedule struct {
	Lock             string
	Runs             int
	Ended, Succeeded Millis // the Unix times at which the last run and the last successful run ended, or 0
	Period           Millis // the longest time between two starts in the last one to three weeks, and at least Recent
	Recent           Millis // the same among the remembered runs, and at least the window
}

// Schedules returns the locks that have run with Once, in no order.
func (m *Machine) Schedules() (list []Schedule) {
	for _, h := range m.histories.unsorted() {
		if h.last == nil {
			continue
		}
		s := Schedule{Lock: h.name, Ended: h.last.At.Unix + h.last.Took, Recent: h.window}
		if h.good != nil {
			s.Succeeded = h.good.At.Unix + h.good.Took
		}
		var previous *Run
		for _, r := range h.runs {
			if !r.Once {
				continue
			}
			if s.Runs++; previous != nil {
				s.Recent = max(s.Recent, previous.At.Until(r.At))
			}
			previous = r
		}
		s.Period = max(s.Recent, h.periods.present, h.periods.previous)
		list = append(list, s)
	}
	return list
}
