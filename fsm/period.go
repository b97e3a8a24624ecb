package fsm

// periodMemory is the shortest time for which a schedule remembers a pause between two runs. It is
// longer than a week, so that one weekend is remembered until the next has ended. It is not much longer,
// because an outage looks like a pause too.
const periodMemory = Millis(8 * 24 * 3_600_000)

// periods has the longest times between two starts of a schedule, in two spans of about periodMemory.
type periods struct {
	present, previous Millis
	age               Millis // of the present span
}

// note counts the time between the two latest starts.
func (p *periods) note(between Millis) {
	p.present, p.age = max(p.present, between), p.age+min(between, periodMemory)
	if p.age >= periodMemory {
		*p = periods{previous: p.present}
	}
}
