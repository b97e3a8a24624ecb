package seek

import (
	"cmp"
	"math/rand/v2"
	"time"
)

const firstPause = 20 * time.Millisecond

// Backoff gives the pauses between rounds in which all servers have failed. The zero value works.
type Backoff struct {
	Max   time.Duration // the longest pause; 0 means 1 s
	pause time.Duration
}

// Next returns the next pause. The pauses double from 20 ms to Max. Each is shortened by up to a
// half, at random, so that the clients of a restarted server do not all return at once.
func (b *Backoff) Next() time.Duration {
	b.pause = min(max(2*b.pause, firstPause), cmp.Or(b.Max, time.Second))
	return b.pause/2 + rand.N(b.pause/2+1)
}
