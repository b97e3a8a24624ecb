package fsm

import "github.com/lockerd/lockerd/fsm/schema"

const (
	turnSpan = schema.Millis(3_600_000) // how long a claimant's turn is remembered
	maxTurns = 16_384                   // the number of claimants with a remembered turn; the oldest are forgotten first
)

// turn is what the table remembers about a claimant that numbers its requests, even if the claimant
// has no hold and no waiter. A node that has lost its leader may deliver an Acquire long after the
// client has retried elsewhere, or given up. That Acquire must not take a lock.
type turn struct {
	who      claimant
	last     uint64 // the highest Acquire.Turn that has arrived
	released bool   // a Release with its ID and no fence has arrived: all its requests are outdated
	at       schema.Millis

	cancelled   schema.Ask // the latest request whose waiter a Cancel has ended
	cancelledBy string     // empty if there is none
}

// turns contains the latest turn of each claimant. A new turn is appended to list, and live records
// its position. The claimant's old turn is then stale, but stays in list until it reaches the
// front, or until note compacts the list.
type turns struct {
	list  []turn // sorted by at
	first int    // the number of turns ever removed from list; live[who]-first is an index in list
	live  map[claimant]int
}

func (t *turns) get(who claimant) (turn, bool) {
	n, ok := t.live[who]
	if !ok {
		return turn{}, false
	}
	return t.list[n-t.first], true
}

// late reports whether request number n of the claimant is outdated, because a request with a
// higher number or a Release without a fence has arrived before it.
func (t *turns) late(who claimant, n uint64) bool {
	if n == 0 {
		return false
	}
	v, ok := t.get(who)
	return ok && (v.released || n < v.last)
}

// note remembers v, merged with the earlier turn of the same claimant.
func (t *turns) note(v turn) {
	if old, ok := t.get(v.who); ok {
		v.last, v.released = max(v.last, old.last), v.released || old.released
		if v.cancelledBy == "" {
			v.cancelled, v.cancelledBy = old.cancelled, old.cancelledBy
		}
	}
	if len(t.list) > 2*len(t.live)+64 {
		list := t.all()
		t.first, t.list = t.first+len(t.list)-len(list), list
		for i, w := range list {
			t.live[w.who] = t.first + i
		}
	}
	t.live[v.who] = t.first + len(t.list)
	t.list = append(t.list, v)
	t.forget(v.at)
}

// forget drops the turns that are too old, or too many.
func (t *turns) forget(now schema.Millis) {
	for len(t.list) > 0 {
		v := &t.list[0]
		if t.live[v.who] == t.first {
			if len(t.live) <= maxTurns && now-v.at < turnSpan {
				return
			}
			delete(t.live, v.who)
		}
		*v = turn{}
		t.list = t.list[1:]
		t.first++
	}
}

// all returns the latest turn of each claimant, sorted by time.
func (t *turns) all() []turn {
	list := make([]turn, 0, len(t.live))
	for i, v := range t.list {
		if t.live[v.who] == t.first+i {
			list = append(list, v)
		}
	}
	return list
}
