package votes

import (
	"cmp"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/test/testenv"
)

const searchAfter = 10 * time.Second

type condition byte

const (
	up   condition = 'u'
	cut  condition = 'c' // from the leader, while other nodes hear it
	dead condition = 'd'
	lags condition = 'l' // it answers, but has not applied the log
)

// host is a server as it really is.
type host struct {
	id            string
	member, voter bool
	is            condition
	at            string // the id of the member whose address it has taken
	deadFor       int    // rounds
	awayFor       int    // rounds in which it was cut or dead
}

func (h host) answers() bool { return h.is == up || h.is == lags }

func (h host) address() string { return cmp.Or(h.at, h.id) }

// world is a cluster whose leader follows a Plan. It has its own count of the votes.
type world struct {
	plan  Plan
	hosts []host
	story []string
}

func (w world) after(event string) world {
	w.hosts, w.story = slices.Clone(w.hosts), append(slices.Clip(w.story), event)
	return w
}

func (w world) count(wanted func(host) bool) (n int) {
	for _, h := range w.hosts {
		if wanted(h) {
			n++
		}
	}
	return n
}

func (w world) voters() int { return w.count(func(h host) bool { return h.voter }) }

// spare returns how many more voters may fail if the host with this id fails. It is negative without a majority.
func (w world) spare(without string) int {
	return w.count(func(h host) bool { return h.voter && h.answers() && h.id != without }) - w.voters()/2 - 1
}

func (w world) isMember(id string) bool {
	return slices.ContainsFunc(w.hosts, func(h host) bool { return h.member && h.id == id })
}

func (w world) isDisplaced(id string) bool {
	return slices.ContainsFunc(w.hosts, func(h host) bool { return h.at == id && h.answers() })
}

// round lets the leader observe, and make at most limit changes.
func (w *world) round(t *testing.T, limit int) (made int) {
	if w.spare("") < 0 {
		w.plan.servers = nil // the next leader begins anew
		return 0
	}
	var seen []Server
	for i := range w.hosts {
		h := &w.hosts[i]
		h.deadFor++
		if h.is != dead {
			h.deadFor = 0
		}
		h.awayFor++
		if h.answers() {
			h.awayFor = 0
		}
		if h.member {
			seen = append(seen, Server{
				ID: h.id, Voter: h.voter, Answered: h.answers(), CaughtUp: h.is == up, Connected: h.answers(),
				Heard: h.is != dead, Displaced: w.isDisplaced(h.id),
			})
		} else if h.answers() && !w.isMember(h.at) {
			h.member, h.at = true, ""
		}
	}
	w.plan = w.plan.Observe(seen)
	for c := w.plan.Next(); c.Action != None && made < limit; c = w.plan.Next() {
		w.change(t, c)
		made++
	}
	return made
}

// change makes one change, and checks the invariants of the package.
func (w *world) change(t *testing.T, c Change) {
	before := *w
	*w = w.after(fmt.Sprintf("(%s %s)", []string{GiveVote: "give", TakeVote: "take", Remove: "remove"}[c.Action], c.ID))
	w.plan = w.plan.After(c)
	i := slices.IndexFunc(w.hosts, func(h host) bool { return h.id == c.ID })
	h := w.hosts[i]
	w.hosts[i].voter = c.Action == GiveVote
	if c.Action == Remove {
		w.hosts = slices.Delete(w.hosts, i, i+1)
	}
	require := func(ok bool, fault string) {
		if !ok {
			t.Fatalf("%s: %s", strings.Join(w.story, ", "), fault)
		}
	}
	require(w.spare("") >= before.spare(""), "the cluster can lose fewer servers than before")
	for _, other := range w.hosts {
		require(w.spare(other.id) >= 0 || before.spare(other.id) < 0, "the cluster now depends on "+other.id)
	}
	if c.Action == GiveVote {
		require(h.is == up, "the new voter lacks the log")
		allUp := before.count(func(h host) bool { return h.voter && !h.answers() }) == 0
		require(allUp || w.spare(c.ID) >= before.spare(""), "the death of the new voter would leave the cluster worse off")
		return
	}
	require(h.is == dead, "a server must keep its place")
	replaced := w.voters() >= w.plan.Voters || w.isDisplaced(c.ID)
	if c.Action == TakeVote {
		require(replaced || w.plan.Next().Action == GiveVote, "no other server gets the vote")
		return
	}
	rounds := h.deadFor
	if w.isDisplaced(c.ID) {
		rounds = h.awayFor
	}
	require(time.Duration(rounds)*Round > w.plan.ReplaceAfter, "the time is not up")
	require(replaced, "the server has no replacement")
}

// wait lets time pass. With limit 1, it stops after the first change, so that the next event comes between two changes.
func (w world) wait(t *testing.T, d time.Duration, limit int) world {
	w = w.after(fmt.Sprintf("wait %v for %d changes", d, limit))
	for ; d > 0 && limit > 0; d -= Round {
		limit -= w.round(t, limit)
	}
	return w
}

// successors returns the worlds after each possible event.
func (w world) successors(t *testing.T) []world {
	const all, long = 99, 3 * searchAfter
	elected := w.after("election")
	elected.plan.servers = nil
	settled := w.wait(t, long, all)
	settled.checkSettled(t)
	list := []world{elected, settled, w.wait(t, Steady+2*Round, all), w.wait(t, long, 1)}
	start := func(at string) {
		next := w.after("start at the address of " + at)
		next.hosts = append(next.hosts, host{id: fmt.Sprint("n", len(next.story)), is: up, at: at})
		list = append(list, next)
	}
	start("nobody")
	for i, h := range w.hosts {
		addressIsTaken := w.count(func(o host) bool { return o.id != h.id && o.is != dead && o.address() == h.address() }) > 0
		if h.member && h.is == dead && !addressIsTaken {
			start(h.id)
		}
		for _, to := range []condition{up, cut, dead, lags} {
			if to != h.is && !addressIsTaken {
				next := w.after(fmt.Sprintf("%s becomes %c", h.id, to))
				next.hosts[i].is = to
				list = append(list, next)
			}
		}
	}
	return list
}

// checkSettled checks that a cluster with enough living servers has got its full strength back.
func (w world) checkSettled(t *testing.T) {
	hasCut := w.count(func(h host) bool { return h.is == cut }) > 0
	enough := w.count(func(h host) bool { return h.is == up || h.is == lags && h.voter }) >= w.plan.Voters
	if w.spare("") < 0 || hasCut || !enough {
		return
	}
	misplaced := w.count(func(h host) bool { return h.is == up && !h.voter || h.is == dead && h.member })
	if misplaced > 0 {
		t.Fatalf("%s: the replacement is not complete: %+v", strings.Join(w.story, ", "), w.hosts)
	}
}

// key is equal for worlds that differ only in the names of their servers, or in streaks that are long enough.
func (w world) key() string {
	capped := func(n int, d time.Duration) int { return min(n, int(d/Round)+1) }
	var parts []string
	for _, h := range w.hosts {
		s, _ := w.plan.first(func(s tracked) bool { return s.ID == h.id })
		parts = append(parts, fmt.Sprint(h.member, h.voter, h.is, w.isMember(h.at), w.isDisplaced(h.id), capped(h.deadFor, searchAfter),
			capped(int(s.answering), Steady), capped(int(s.silent), searchAfter), capped(int(s.displaced), Steady),
			capped(h.awayFor, searchAfter), capped(int(s.unreached), searchAfter)))
	}
	slices.Sort(parts)
	return strings.Join(parts, "|")
}

// TestNoSequenceOfEventsCostsTheMajority tries all short sequences of starts, deaths, cuts, lags, returns,
// elections and waits. VOTES_SEARCH=deep tries longer ones.
func TestNoSequenceOfEventsCostsTheMajority(t *testing.T) {
	testenv.Sequential(t)
	depth := 6
	if os.Getenv("VOTES_SEARCH") == "deep" {
		depth = 9
	}
	for _, plan := range []Plan{{searchAfter, 3, nil}, {searchAfter, 5, nil}} {
		first := world{plan: plan}
		for i := range plan.Voters {
			first.hosts = append(first.hosts, host{id: fmt.Sprint("s", i), member: true, voter: true, is: up})
		}
		seen, level := make(map[string]bool), []world{first}
		for range depth {
			var next []world
			for _, w := range level {
				for _, s := range w.successors(t) {
					key := s.key()
					if !seen[key] {
						seen[key], next = true, append(next, s)
					}
				}
			}
			level = next
		}
		t.Logf("%d voters, replaced after %v: %d states", plan.Voters, plan.ReplaceAfter, len(seen))
	}
}
