package evidence

import "time"

// Outage is how long a node must have been without a leader to count as out of contact. It is longer
// than an election. After this time, a node refuses new clients.
const Outage = 3 * time.Second

// Witness follows one node's contact with the leader. A waiter shows that a holder is silent only if
// the waiter was in contact itself: the holder may still be cut off by the same outage.
// The zero value is a node that has not had a leader yet.
type Witness struct {
	hadLeader bool
	lost      time.Time // zero unless an outage may have to be reported
}

// Lost notes that the node has had no leader since the given time.
func (w *Witness) Lost(since time.Time) {
	if w.hadLeader && w.lost.IsZero() {
		w.lost = since
	}
}

// Found notes that the node has a leader. It reports whether the node must propose fsm.NodeReturned,
// and call Reported after the answer.
func (w *Witness) Found(now time.Time) (report bool) {
	if w.lost.IsZero() || now.Sub(w.lost) < Outage {
		w.hadLeader, w.lost = true, time.Time{}
	}
	return !w.lost.IsZero()
}

// Reported notes that the table knows of the outage.
func (w *Witness) Reported() { w.lost = time.Time{} }
