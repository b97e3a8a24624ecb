package fsm

// Schedule sums up the remembered runs with Once of a lock.
type Schedule struct {
	Lock             string
	Runs             int
	Ended, Succeeded Millis // the Unix times at which the last run and the last successful run ended, or 0
	Period           Millis // the longest time between two starts, and at least the window
}

// Schedules returns the locks that have run with Once, in no order.
func (m *Machine) Schedules() (list []Schedule) {
	for _, h := range m.histories.unsorted() {
		if h.last == nil {
			continue
		}
		s := Schedule{Lock: h.name, Ended: h.last.At.Unix + h.last.Took, Period: h.window}
		if h.good != nil {
			s.Succeeded = h.good.At.Unix + h.good.Took
		}
		var previous *Run
		for _, r := range h.runs {
			if !r.Once {
				continue
			}
			if s.Runs++; previous != nil {
				s.Period = max(s.Period, previous.At.Until(r.At))
			}
			previous = r
		}
		list = append(list, s)
	}
	return list
}
