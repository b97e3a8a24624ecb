package stdio

import "sync/atomic"

// This file lets the calls of a helper use goroutines again. A new one would copy its growing stack several times.

// maxSpares bounds the goroutines that wait for work. They end with the process.
const maxSpares = 64

// spares has the goroutines that have done their work, and wait for more.
type spares struct {
	work chan func()
	idle atomic.Int32
}

func newSpares() *spares { return &spares{work: make(chan func())} }

// run runs f in a spare goroutine, or else in a new one. It never waits.
func (s *spares) run(f func()) {
	select {
	case s.work <- f:
	default:
		go s.workOn(f)
	}
}

func (s *spares) workOn(f func()) {
	for f != nil {
		f()
		f = s.next()
	}
}

// next returns nil if there are enough spares.
func (s *spares) next() func() {
	idle := s.idle.Add(1)
	defer s.idle.Add(-1)
	if idle > maxSpares {
		return nil
	}
	return <-s.work
}
