package holder

import "time"

const (
	// anchorInterval is the pause before each request for a new anchor.
	anchorInterval = time.Second
	// firstAnchorInterval is longer, because the requests of a holder that has never had an anchor may go to the servers.
	firstAnchorInterval = 5 * time.Second
)

// anchor is the state of the holder's own copy of the anchor. While that copy is open, the node keeps the
// hold even if the process that it names is killed.
type anchor struct {
	closed bool // the node has closed an anchor, so this host has a node
	takeAt time.Duration
}

func (AnchorClosed) apply(s *step) { s.anchor = anchor{closed: true, takeAt: s.now + anchorInterval} }

// The holder keeps asking a node that is restarting. On a host without a node, the shepherd asks only once.
func (e AnchorRefused) apply(s *step) {
	switch {
	case s.anchor.closed:
		s.anchor.takeAt = s.now + anchorInterval
	case e.ForNow:
		s.anchor.takeAt = s.now + firstAnchorInterval
	}
}

func (s *step) takeAnchorWhenDue() {
	if s.due(s.anchor.takeAt) {
		s.anchor.takeAt = 0
		s.do(TakeAnchor{})
	}
}
