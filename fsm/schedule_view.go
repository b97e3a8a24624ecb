package fsm

// Schedule sums up the remembered runs with Once of a lock.
type Schedule struct {
	Lock             string
	Runs             int    // retries do not count; from 2 on, the periods are known
	Ended, Succeeded Millis // the Unix times at which the last run and the last successful run ended, or 0
	Period           Millis // the longest time between two starts in the last one to three weeks, and at least Recent
	Recent           Millis // the same among the remembered runs, and at least the window
}

// asked returns the moment when the client of a run began to ask.
func (s *Start) asked() Moment {
	return Moment{Table: s.At.Table - min(s.At.Table, s.Late), Unix: s.At.Unix - min(s.At.Unix, s.Late)}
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
		var first, previous *Run // first has opened the window of previous
		for _, r := range h.runs {
			if !r.Once {
				continue
			}
			if previous == nil || previous.Exit == exitSuccess || !m.covers(&first.Start, r.asked(), h.window) {
				s.Runs, first = s.Runs+1, r
			}
			if previous != nil {
				s.Recent = max(s.Recent, previous.At.Until(r.At))
			}
			previous = r
		}
		if len(h.runs) == MaxRuns && (h.periods.previous != 0 || h.periods.age >= h.window-min(h.window/10, maxSlack)) {
			s.Runs = max(s.Runs, 2) // many failures have pushed the earlier windows out of the list
		}
		s.Period = max(s.Recent, h.periods.present, h.periods.previous)
		list = append(list, s)
	}
	return list
}
