package timespan

import "time"

// Start returns the moment as the beginning of a period. A time of day or a weekday means the latest
// one up to now.
func (m Moment) Start() time.Time { return m.at }

// End returns the moment as the end of a period, whose beginning may be the zero Moment.
//
// A time of day or a weekday means the first one after the beginning. After a length such as 7d, it
// means the latest one up to now, if that lies in the period. A weekday without a time includes the
// whole day, and so does the date on which the period begins.
func (m Moment) End(since Moment) time.Time {
	end, days := m.at, 0
	later := func(n int) time.Time { return inZone(m.wall.AddDate(0, 0, n), m.at.Location()) }
	nextDay := later(1)
	if m.wholeDay && (m.every > 0 || !since.at.Before(end) && since.at.Before(nextDay)) {
		end, days = nextDay, 1
	}
	if m.every == 0 || since.at.IsZero() || since.relative && end.After(since.at) {
		return end
	}
	const secondsPerDay = 24 * 60 * 60
	steps := int((since.at.Unix()-end.Unix())/secondsPerDay)/m.every - 1
	for !later(days + steps*m.every).After(since.at) {
		steps++
	}
	return later(days + steps*m.every)
}
