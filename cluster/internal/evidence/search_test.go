package evidence

import (
	"fmt"
	"hash/maphash"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/lockerd/lockerd/internal/holding/holder"
	"github.com/lockerd/lockerd/internal/rules/holdtime"
	"github.com/lockerd/lockerd/internal/test/testenv"
)

// The search tries all orders of events for one holder with failover and two waiters. One waiter asks
// through an agent, and the other is connected to the leader. The table, the leader's steps, the agent's
// LeaderContact and the holder's Deadline are the real ones. Only the messages between them are a model.
//
// # The bound
//
//   - Time passes in whole seconds, and the failover time is 12 s.
//   - A run has up to maxSurprises of these, in any seconds: a host is cut off, or all are; a host returns;
//     a new leader takes over; a waiter arrives; the job is stopped, or continued; the job begins to pin its hold.
//   - It starts with or without a node on the holder's host, and with each set of waiters in the queue.
//   - Within a second, all that can happen happens, in every order. A cut holds messages back.
//   - It ends when the lock moves, or a state repeats. States count as equal if they differ only in the time
//     of day, and in ages that are too long to matter. A hash of 64 bits stands for each.
//   - No node is given up: the simulation in package cluster has that.

type seconds = int16

const (
	searchTerm seconds = 12
	// stuckAfter allows for the loss of a node, or the return of a waiter, and then for the failover time.
	stuckAfter = searchTerm + 5

	// These times are those of package cluster and of the client port.
	leaderNotices seconds = 3 // that a node is gone
	agentNotices  seconds = 5 // that the leader is gone
	rollCall      seconds = 2

	// These are promises of the manual.
	timeToReturn seconds = 3
	timeToFind   seconds = 5 // for a holder after an election, and for the node of a stopped job

	never seconds = -100
)

var searchTimes = holdtime.Terms{Failover: duration(searchTerm)}

// extension returns what the holder makes of the answer to a renewal.
func extension(sent seconds, pin bool) holder.Extension {
	d := holder.NewDeadline(holder.Terms{Failover: searchTimes.Failover})
	d.Reporting(pin)
	return d.Renewed(duration(sent + searchTerm))
}

// pausesAt returns when the job pauses after that answer, on a clock that is 5 % slow.
func pausesAt(sent seconds) time.Duration {
	return duration(sent) + (extension(sent, false).Until-duration(sent))*21/20
}

func duration(s seconds) time.Duration { return time.Duration(s) * time.Second }

const (
	holderHost = iota
	agentWaiter
	deskWaiter
)

var actorNames = [...]string{"the holder", "the agent's waiter", "the desk's waiter"}

// world is one state of the search.
type world struct {
	table tableID
	now   seconds

	hosts   [3]hostState
	holder  holderState
	waiters [3]waiterState // by host; the first is unused

	hasNode     bool // on the holder's host
	linksDue    bool // the leader has yet to look at its connections
	vouchDue    bool
	contact     LeaderContact // of the agent
	reportDue   bool          // the agent has yet to propose NodeReturned
	moved       bool
	deskCalled  seconds // when the roll call of the desk's waiter began, or never
	deskDropped bool    // it has missed the call, and asks again when it returns

	truth truth
}

type hostState struct {
	cut    bool
	cutFor seconds // up to the last time that matters
}

// seen reports whether the leader still has the connection of the host's node.
func (h hostState) seen() bool { return !h.cut || h.cutFor < leaderNotices }

type holderState struct {
	renewed  seconds // when it sent the last confirmed renewal
	sent     seconds // of the renewal that is under way, or never
	applied  bool    // only its answer is under way
	stopped  bool
	pins     bool // its renewals ask for a pin
	sentPin  bool
	pinned   bool // a pin is confirmed, so the work ignores its deadline
	tablePin bool
}

type waiterState struct {
	queued bool
	asks   uint8 // how many commands its node has sent
	ask    uint8 // the number of its request
}

// truth is what only the judge knows. It counts from the last renewal that the table has applied.
type truth struct {
	renewed   seconds
	wanted    bool       // a waiter was in contact while the holder had long been silent
	wantedFor seconds    // since then
	overdue   seconds    // for how long that has lasted without a surprise, and without a pin
	elected   seconds    // the last election, or never
	watched   seconds    // when the node of a stopped holder was last in contact, or never
	returned  [3]seconds // when a waiter's host returned from an outage that it has noticed, or never
}

// key leaves out what makes no difference to the future.
func (w world) key(tables *tables) world {
	age := func(t *seconds, matters seconds) {
		if *t != never && w.now-*t < matters {
			*t = w.now - *t
		} else {
			*t = matters
		}
	}
	underWay := w.holder.sent != never
	age(&w.holder.renewed, searchTerm)
	age(&w.holder.sent, searchTerm)
	age(&w.deskCalled, rollCall+1)
	age(&w.truth.renewed, searchTerm/2+1)
	age(&w.truth.elected, timeToFind)
	age(&w.truth.watched, timeToFind)
	for i := range w.waiters {
		age(&w.truth.returned[i], searchTerm)
		w.waiters[i].asks, w.waiters[i].ask = min(w.waiters[i].asks, 1), 0
	}
	if !underWay {
		w.holder.sent, w.holder.sentPin = never, false
	}
	w.hosts[holderHost].cutFor, w.hosts[deskWaiter].cutFor = min(w.hosts[holderHost].cutFor, leaderNotices), 0
	w.table, w.contact = tables.all[w.table].shape, LeaderContact{} // cutFor and reportDue say what the agent knows
	w.now %= searchTerm / 4
	return w
}

// TestAllOrdersOfEvents takes another bound from LOCKERD_SEARCH_SURPRISES.
func TestAllOrdersOfEvents(t *testing.T) {
	testenv.Sequential(t)
	maxSurprises := 4
	if !testenv.Thorough() {
		maxSurprises = 2
	}
	if n, err := strconv.Atoi(os.Getenv("LOCKERD_SEARCH_SURPRISES")); err == nil {
		maxSurprises = n
	}
	s := &search{t: t, tables: newTables(t), seed: maphash.MakeSeed(), visited: make(map[uint64]bool)}
	var layer []state
	for start := range 8 {
		w := world{table: s.tables.first, hasNode: start&1 != 0, deskCalled: never, holder: holderState{sent: never}}
		w.contact.Found(w.clock())
		w.renewalApplied()
		path := &pathStep{what: fmt.Sprint("the holder's host has a node: ", w.hasNode)}
		for _, i := range []int{agentWaiter, deskWaiter} {
			if start>>i&1 != 0 {
				s.ask(&w, i, false)
				path = &pathStep{path, actorNames[i] + " is queued", 0}
			}
		}
		layer = append(layer, state{w, path})
	}
	// Each layer has the states that need one more surprise than those before.
	for surprises := 0; surprises <= maxSurprises; surprises++ {
		before := layer
		s.found, s.keep = nil, surprises < maxSurprises
		for _, from := range before {
			if surprises == 0 {
				s.visit(from)
			} else {
				s.trySurprises(&from.world, func(what string, happen func(*world)) {
					s.try(from, what, func(w *world) { w.truth.overdue = 0; happen(w) })
				})
			}
		}
		layer = s.found
	}
	t.Logf("up to %d surprises: %d states, %d of the table, %d moves of the lock", maxSurprises, len(s.visited), len(s.tables.all), s.moves)
	if s.moves == 0 {
		t.Error("the lock has never moved")
	}
}

type search struct {
	t       *testing.T
	tables  *tables
	seed    maphash.Seed
	visited map[uint64]bool
	found   []state // the new states of this layer
	keep    bool    // another layer follows
	path    *pathStep
	moves   int
}

type state struct {
	world
	path *pathStep
}

// pathStep is the last event on the way to a state.
type pathStep struct {
	before *pathStep
	what   string
	at     seconds
}

func (w *world) clock() time.Time { return time.Unix(1e9+int64(w.now), 0) }

func (s *search) fail(w *world, format string, args ...any) {
	story := []string{fmt.Sprintf("%3d s  %s", w.now, fmt.Sprintf(format, args...))}
	for p := s.path; p != nil; p = p.before {
		if p.what != "" {
			story = append(story, fmt.Sprintf("%3d s  %s", p.at, p.what))
		}
	}
	slices.Reverse(story)
	s.t.Fatalf("\n%s", strings.Join(story, "\n"))
}

func (s *search) try(from state, what string, happen func(*world)) {
	s.path = &pathStep{from.path, what, from.now}
	from.path = s.path
	happen(&from.world)
	from.noteContact()
	s.visit(from)
}

// visit tries all that can follow without a surprise.
func (s *search) visit(at state) {
	if at.moved {
		s.moves++
		return
	}
	key := maphash.Comparable(s.seed, at.key(s.tables))
	if s.visited[key] {
		return
	}
	s.visited[key] = true
	if s.keep {
		s.found = append(s.found, at)
	}
	busy := s.tryUrgent(&at.world, func(what string, happen func(*world)) { s.try(at, what, happen) })
	if !busy {
		s.try(at, "", s.passSecond)
	}
}

type attempt func(what string, happen func(*world))

// tryUrgent tries each thing that must happen before time passes, and reports whether there is one.
func (s *search) tryUrgent(w *world, try attempt) (busy bool) {
	urgent := func(due bool, what string, happen func(*world)) {
		if due {
			busy = true
			try(what, happen)
		}
	}
	h, reaches := &w.holder, !w.hosts[holderHost].cut
	renewalDue := duration(w.now) >= searchTimes.NextRenewal(duration(h.renewed)) || h.pins && !h.pinned
	urgent(h.sent == never && !h.stopped && renewalDue, "the holder sends a renewal", func(w *world) {
		w.holder.sent, w.holder.sentPin = w.now, w.holder.pins
	})
	urgent(h.sent != never && !h.applied && reaches, "the table applies the renewal", func(w *world) {
		s.do(w, operation{kind: opRenew, flag: w.holder.sentPin})
		w.holder.applied, w.holder.tablePin = true, w.holder.sentPin
		w.renewalApplied()
	})
	urgent(h.applied && reaches && !h.stopped, "the holder gets the answer", func(w *world) {
		h := &w.holder
		h.renewed, h.pinned, h.sent, h.applied = h.sent, extension(h.sent, h.sentPin).Pinned, never, false
	})
	urgent(w.linksDue, "the leader looks at its connections", func(w *world) {
		w.linksDue = false
		s.do(w, operation{kind: opLinks, flag: w.hosts[agentWaiter].seen()})
	})
	urgent(w.vouchDue, "the leader looks at the watching nodes", func(w *world) {
		w.vouchDue = false
		s.do(w, operation{kind: opWatchers, flag: w.hasNode && w.hosts[holderHost].seen()})
	})
	urgent(w.reportDue && !w.hosts[agentWaiter].cut, "the agent reports its return", func(w *world) {
		w.reportDue = false
		w.contact.Reported()
		s.do(w, operation{kind: opNodeReturned, host: agentWaiter, seq: w.nextSeq(agentWaiter)})
	})
	deskCut, called := w.hosts[deskWaiter].cut, w.deskCalled != never
	urgent(called && !deskCut, "the desk's waiter answers the roll call", func(w *world) { w.deskCalled = never })
	urgent(called && deskCut && w.now-w.deskCalled >= rollCall, "the desk's waiter misses the roll call", func(w *world) {
		w.deskCalled, w.deskDropped, w.waiters[deskWaiter].queued = never, true, false
		s.do(w, operation{kind: opWithdraw, host: deskWaiter, seq: w.nextSeq(deskWaiter), ask: w.waiters[deskWaiter].ask})
	})
	urgent(w.deskDropped && !deskCut, "the desk's waiter asks again", func(w *world) {
		w.deskDropped = false
		w.noteReturn(deskWaiter)
		s.ask(w, deskWaiter, true)
	})
	return busy
}

func (s *search) trySurprises(w *world, try attempt) {
	for i, host := range w.hosts {
		if host.cut {
			try(actorNames[i]+" is back", func(w *world) { w.reconnect(i) })
		} else {
			try(actorNames[i]+" is cut off", func(w *world) { w.hosts[i].cut = true })
		}
		if i != holderHost && !host.cut && w.waiters[i].asks == 0 && !w.reportDue {
			try(actorNames[i]+" arrives", func(w *world) { s.ask(w, i, false) })
		}
	}
	if w.hosts == [3]hostState{} {
		try("all are cut off", func(w *world) { w.hosts = [3]hostState{{cut: true}, {cut: true}, {cut: true}} })
	}
	try("a new leader takes over", func(w *world) {
		w.truth.elected, w.vouchDue = w.now, true
		for i := range w.hosts {
			if w.hosts[i].cut { // a node that is cut off has no connection to this leader
				w.hosts[i].cutFor = max(w.hosts[i].cutFor, leaderNotices)
			}
		}
		s.do(w, operation{kind: opElect, flag: w.hosts[agentWaiter].seen()})
	})
	try("the job is stopped or continued", func(w *world) { w.holder.stopped = !w.holder.stopped })
	if !w.holder.pins && !w.holder.stopped {
		try("the job starts sudo", func(w *world) { w.holder.pins = true })
	}
}

func (w *world) reconnect(i int) {
	host := w.hosts[i]
	w.hosts[i] = hostState{}
	switch {
	case i == holderHost && !host.seen():
		w.vouchDue = w.hasNode
	case i == agentWaiter && !host.seen():
		w.linksDue = true
		w.reportDue = w.contact.Found(w.clock())
		if duration(host.cutFor) >= duration(agentNotices)+Outage {
			w.noteReturn(i)
		}
	}
}

func (w *world) nextSeq(i int) uint8 {
	w.waiters[i].asks++
	return w.waiters[i].asks
}

func (s *search) ask(w *world, i int, returned bool) {
	v := &w.waiters[i]
	v.queued, v.ask = true, w.nextSeq(i)
	s.do(w, operation{kind: opAcquire, host: i, seq: v.ask, flag: returned})
}

func (s *search) passSecond(w *world) {
	s.judgeSecond(w)
	w.now++
	for i := range w.hosts {
		host := &w.hosts[i]
		if !host.cut || duration(host.cutFor) >= duration(agentNotices)+Outage {
			continue
		}
		host.cutFor++
		w.vouchDue = w.vouchDue || i == holderHost && w.hasNode && host.cutFor == leaderNotices
		w.linksDue = w.linksDue || i == agentWaiter && host.cutFor == leaderNotices
		if i == agentWaiter && host.cutFor == agentNotices {
			w.contact.Lost(w.clock())
		}
	}
	s.do(w, operation{kind: opTick})
}

// do applies an operation to the table, and passes its events on.
func (s *search) do(w *world, op operation) {
	op.from, op.now = w.table, w.now
	out := s.tables.apply(op)
	w.table, w.vouchDue = out.table, w.vouchDue || out.late && w.hasNode
	if out.deskCalled && w.deskCalled == never {
		w.deskCalled = w.now
	}
	if out.moved {
		w.moved = true
		s.judgeMove(w)
	}
}

// The judge follows. It knows only what has happened, and nothing of the table's states.

func (w *world) renewalApplied() {
	w.truth = truth{renewed: w.now, elected: never, watched: never, returned: [3]seconds{never, never, never}}
}

func (w *world) holderSilent() bool {
	return w.hosts[holderHost].cut || w.holder.stopped && !w.hasNode
}

func (w *world) hasWaiterInContact() bool {
	return slices.ContainsFunc([]int{agentWaiter, deskWaiter}, func(i int) bool { return w.waiters[i].queued && !w.hosts[i].cut })
}

// noteContact looks for a waiter that is in contact after the holder has missed a renewal. A stopped job
// is safe only from the moment at which the leader has vouched for it.
func (w *world) noteContact() {
	vouched := w.holder.stopped && !w.holderSilent() && !w.vouchDue
	missed := w.now-w.truth.renewed >= searchTerm/2
	w.truth.wanted = w.truth.wanted || missed && !vouched && w.hasWaiterInContact()
}

// noteReturn notes the end of a waiter's outage, unless a waiter had witnessed the holder's silence before.
func (w *world) noteReturn(i int) {
	if !w.truth.wanted {
		w.truth.returned[i] = w.now
	}
}

// judgeSecond looks at the second that is about to pass.
func (s *search) judgeSecond(w *world) {
	t := &w.truth
	if t.wanted {
		t.wantedFor = min(t.wantedFor+1, timeToReturn)
	}
	if w.holderSilent() && w.hasWaiterInContact() && !w.holder.tablePin {
		t.overdue++
	}
	if t.overdue > stuckAfter {
		s.fail(w, "STUCK: the holder is silent, and a waiter is in contact")
	}
	if w.holder.stopped && !w.holderSilent() {
		t.watched = w.now
	}
}

func (s *search) judgeMove(w *world) {
	h, t := &w.holder, &w.truth
	// A waiter is a witness if it has noticed no outage since the last renewal, or has been back for the failover time.
	witness := slices.ContainsFunc([]int{agentWaiter, deskWaiter}, func(i int) bool {
		return w.waiters[i].queued && (t.returned[i] == never || w.now >= t.returned[i]+searchTerm)
	})
	switch {
	case h.pinned || h.applied && h.sentPin:
		s.fail(w, "TWO JOBS: the lock has moved although the job cannot be paused")
	case duration(w.now) < pausesAt(h.renewed) || h.applied && duration(w.now) < pausesAt(h.sent):
		s.fail(w, "TWO JOBS: the lock has moved before the job's deadline")
	case !t.wanted:
		s.fail(w, "KILLED: the waiters were as silent as the holder")
	case t.wantedFor < timeToReturn:
		s.fail(w, "KILLED: the holder had only %d s to return", t.wantedFor)
	case !witness:
		s.fail(w, "KILLED: all waiters have just returned from an outage")
	case t.elected != never && w.now < t.elected+timeToFind:
		s.fail(w, "KILLED: the holder had no time to find the new leader")
	case t.watched != never && w.now < t.watched+timeToFind:
		s.fail(w, "KILLED: the node of the stopped job had no time to restart")
	}
}
