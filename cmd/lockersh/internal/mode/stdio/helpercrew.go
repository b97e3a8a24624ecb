package stdio

import "sync/atomic"

// This file gives the calls of a helper their goroutines.

// maxSpares is how many goroutines wait for further calls.
const maxSpares = 16

// A crew runs the calls of a helper. A call needs a deep stack, and a new goroutine would copy its stack several
// times on the way to the grant. The spare goroutines end with the process.
type crew struct {
	calls  chan func()
	spares atomic.Int32
}

func newCrew() *crew { return &crew{calls: make(chan func())} }

func (c *crew) start(call func()) {
	select {
	case c.calls <- call:
	default:
		go c.work(call)
	}
}

func (c *crew) work(call func()) {
	for {
		call()
		spares := c.spares.Add(1)
		if spares > maxSpares {
			c.spares.Add(-1)
			return
		}
		call = <-c.calls
		c.spares.Add(-1)
	}
}
