package evidence

import "time"

// Outage is how long a node must have been without a leader to count as out of contact. It is longer
// than an election. After this time, a node refuses new clients.
const Outage = 3 * time.Second

// LeaderContact follows one node's contact with the leader. A waiter shows that a holder is silent only if
// the waiter was in contact itself: the holder may still be cut off by the same outage.
// The time before a node's first leader counts too, because the node may have restarted during an outage.
type LeaderContact struct {
	lost time.Time // zero unless an outage may have to be reported
}

// Lost notes that the node has had no leader since the given time.
func (c *LeaderContact) Lost(since time.Time) {
	if c.lost.IsZero() {
		c.lost = since
	}
}

// Found notes that the node has a leader. It reports whether the node must propose schema.NodeReturned,
// and call Reported after the answer.
func (c *LeaderContact) Found(now time.Time) (report bool) {
	if c.lost.IsZero() || now.Sub(c.lost) < Outage {
		c.lost = time.Time{}
	}
	return !c.lost.IsZero()
}

// Reported notes that the table knows of the outage.
func (c *LeaderContact) Reported() { c.lost = time.Time{} }
