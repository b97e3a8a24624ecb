package fsm

import (
	"fmt"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/fsm/schema"
)

// sampleTable returns a small table with holds and waiters of several kinds.
func sampleTable(t *testing.T) *Machine {
	t.Helper()
	m := New()
	auto := schema.Process{Host: "h", PID: 1}
	commands := []schema.Command{
		schema.NodeJoin{Name: "n1", Nonce: [16]byte{1}},
		schema.NodeJoin{Name: "n2", Nonce: [16]byte{2}},
		schema.Acquire{Owner: "ann", Locks: []string{"a"}, Limit: 100, Process: auto, Autounlock: true},                           // fence 1
		schema.Acquire{Owner: "ann", Locks: []string{"b"}, Limit: 200},                                                            // fence 2
		schema.Acquire{Owner: "ann", Locks: []string{"c"}, Lease: 300},                                                            // fence 3
		schema.Acquire{Owner: "bob", Locks: []string{"a", "b"}, Choice: schema.All, Block: true, Process: auto, Autounlock: true}, // queue number 1
		schema.Acquire{Owner: "cat", Locks: []string{"a"}, Block: true},                                                           // queue number 2
		schema.Acquire{Owner: "ann", Locks: []string{"s"}, Mode: schema.Slots, Slots: 2},                                          // fence 4
		schema.Acquire{Owner: "bob", Locks: []string{"s"}, Mode: schema.Slots, Slots: 2},                                          // fence 5
		schema.Acquire{Owner: "ann", Locks: []string{"crowd"}},                                                                    // fence 6
		schema.Acquire{Owner: "bob", Locks: []string{"free"}, Process: schema.Process{Host: "h2", PID: 2}, Autounlock: true},      // fence 7
		schema.Acquire{Owner: "dan", ID: schema.RequestID{1}, Locks: []string{"a"}, Block: true, Process: auto, Autounlock: true}, // queue number 3
		schema.Acquire{Owner: "dan", ID: schema.RequestID{2}, Turn: 2, Locks: []string{"free"}, Process: auto, Autounlock: true},  // busy
		schema.Release{Owner: "eve", ID: schema.RequestID{3}, Locks: []string{"a"}},
		schema.RemoveServer{ID: "6f0c", Name: "n2", Addr: "h2:1753"},
		schema.RemoveServer{ID: "6f0d", Name: "n3", Addr: "h3:1753", Out: true},
	}
	for i := range 10 {
		commands = append(commands, schema.Acquire{Owner: fmt.Sprint("o", i/2), ID: schema.RequestID{byte(i)}, Locks: []string{"crowd"}, Block: true})
	}
	for i, c := range commands {
		p := schema.Proposal{Command: c}
		if i > 1 {
			p.Ask = schema.Ask{Node: schema.Incarnation(1 + i%2), Seq: uint64(i)}
		}
		m.Apply(schema.Entry{Now: 10, Proposals: []schema.Proposal{p}})
	}
	mustCheck(t, m)
	return m
}

// TestCheckFindsDamagedTables damages one part of a table at a time. Check must find it: all
// other tests rely on Check.
func TestCheckFindsDamagedTables(t *testing.T) {
	hold := func(m *Machine, f schema.Fence) *claim { return m.holds.byKey.get(uint64(f)) }
	wait := func(m *Machine, n schema.QueueNumber) *claim { return m.waits.byKey.get(uint64(n)) }
	editHold := func(m *Machine, f schema.Fence, edit func(*schema.Hold)) {
		c := hold(m, f)
		h := *c.hold
		edit(&h)
		c.hold = &h
		m.holds.set(c.pos, &h)
	}
	editWait := func(m *Machine, n schema.QueueNumber, edit func(*schema.Wait)) {
		c := wait(m, n)
		w := *c.wait
		edit(&w)
		c.wait = &w
		m.waits.set(c.pos, &w)
	}
	for i, tc := range []struct {
		want   string
		damage func(m *Machine)
	}{
		{"I4: dirty locks or events are left", func(m *Machine) { m.dirty = append(m.dirty, candidate{}) }},
		{"I4: dirty locks or events are left", func(m *Machine) { m.events = append(m.events, schema.Event{}) }},
		{"I4: \"a\" is left", func(m *Machine) { m.locks.get("a").dirty = true }},
		{"I2: incarnation", func(m *Machine) { m.incarnation = 1 }},
		{"I2: incarnation", func(m *Machine) { m.sessions[0], m.sessions[1] = m.sessions[1], m.sessions[0] }},
		{"I10: incarnation 1 has no name", func(m *Machine) { m.sessions[0].node.Name = "" }},
		{"I10: incarnation 2 has no name, or no nonce", func(m *Machine) { m.sessions[1].node.Nonce = m.sessions[0].node.Nonce }},
		{"answers", func(m *Machine) { m.sessions[0].answers = make([]answer, schema.MaxAnswers+1) }},
		{"I10: answer 2", func(m *Machine) { m.sessions[0].floor = 3 }},
		{"is out of order", func(m *Machine) { a := m.sessions[0].answers; a[0], a[1] = a[1], a[0] }},
		{"out of date", func(m *Machine) { m.sessions[0].answers[0].result = &schema.Result{Code: schema.Granted, Fence: 9} }},
		{"out of date", func(m *Machine) {
			m.sessions[0].answers[0].result = &schema.Result{Code: schema.Queued, QueueNumber: 9}
		}},
		{"out of date", func(m *Machine) { m.sessions[0].answers[0].result = &schema.Result{} }},
		{"out of date", func(m *Machine) { m.sessions[0].answers[0].result = &schema.Result{Fence: 9} }},
		{"out of date", func(m *Machine) {
			m.sessions[0].answers[0].result = &schema.Result{Code: schema.Granted, Fence: 1, Place: 1}
		}},
		{"I8: the indexes of a list", func(m *Machine) { m.holds.byKey.delete(1) }},
		{"I8: the claim at position 0", func(m *Machine) { m.holds.claims[0].pos = 1 }},
		{"I8: the list of holds", func(m *Machine) { h := *hold(m, 1).hold; m.holds.set(0, &h) }},
		{"I8: the list of waits", func(m *Machine) { w := *wait(m, 1).wait; m.waits.set(0, &w) }},
		{"I2: fence 7", func(m *Machine) { m.fence = 6 }},
		{"I2: queue number", func(m *Machine) { m.queueNumber = 2 }},
		{"I7: fence", func(m *Machine) { m.now = 9 }},
		{"I7: queue number", func(m *Machine) { editWait(m, 1, func(w *schema.Wait) { w.Since = 11 }) }},
		{"I6: fence 1: slots mode", func(m *Machine) { editHold(m, 1, func(h *schema.Hold) { h.Mode = schema.Slots }) }},
		{"I6: queue number 1 waits, but", func(m *Machine) { editWait(m, 1, func(w *schema.Wait) { w.Request.Block = false }) }},
		{"I6: queue number 1: slots mode", func(m *Machine) { editWait(m, 1, func(w *schema.Wait) { w.Request.Mode = schema.Slots }) }},
		{"I4: queue number 1 could be granted", func(m *Machine) {
			editHold(m, 1, func(h *schema.Hold) { h.Mode = schema.Shared })
			editWait(m, 1, func(w *schema.Wait) { w.Request.Mode, w.Request.Choice = schema.Shared, schema.Any })
		}},
		{"I7: queue number 1 has a deadline", func(m *Machine) { wait(m, 1).timer = 0 }},
		{"I10: queue number", func(m *Machine) { m.sessions = m.sessions[:1] }},
		{"is missing from its node", func(m *Machine) { delete(m.sessions[1].waits, 1) }},
		{"I6: a claim has 1 seats for", func(m *Machine) { wait(m, 1).several = wait(m, 1).seats()[:1] }},
		{"I6: a seat for \"b\" belongs to another", func(m *Machine) { wait(m, 1).seats()[1].lock = m.locks.get("a") }},
		{"I6: a seat for \"c\" belongs to another", func(m *Machine) { m.locks.delete("c") }},
		{"I5: two claims of one claimant on \"a\"", func(m *Machine) { editWait(m, 2, func(w *schema.Wait) { w.Request.Owner = "ann" }) }},
		{"I8: a claim is not found by its request", func(m *Machine) { m.sessions[0].forget(99); m.asks.delete(hold(m, 1).hold.Ask) }},
		{"I10: a request without a node", func(m *Machine) { m.sessions[0].forget(99); editHold(m, 1, func(h *schema.Hold) { h.Ask.Node = 0 }) }},
		{"I9: 6 locks are in use and 7", func(m *Machine) { m.locks.put("empty", &lock{name: "empty"}) }},
		{"I6: the seats of \"a\" are inconsistent", func(m *Machine) { wait(m, 2).seats()[0].prev = nil }},
		{"I6: the number of seats of \"s\"", func(m *Machine) { m.locks.get("s").holders.n = 3 }},
		{"I6: the number of seats of \"a\"", func(m *Machine) { m.locks.get("a").queue.tail = nil }},
		{"I3: the seats of \"s\" are out of order", func(m *Machine) { l := m.locks.get("s"); s := l.holders.head; l.holders.remove(s); l.holders.push(s) }},
		{"I3: the seats of \"crowd\" are out of order", func(m *Machine) {
			l := m.locks.get("crowd")
			s := l.queue.head.next
			l.queue.remove(s)
			l.queue.push(s)
		}},
		{"I1: \"s\" has both", func(m *Machine) { editHold(m, 5, func(h *schema.Hold) { h.Slots = 3 }) }},
		{"I1: \"s\" has holders that exclude", func(m *Machine) { editHold(m, 5, func(h *schema.Hold) { h.Mode, h.Slots = schema.Shared, 0 }) }},
		{"I1: \"s\" has 2 holders for 1 slots", func(m *Machine) {
			editHold(m, 4, func(h *schema.Hold) { h.Slots = 1 })
			editHold(m, 5, func(h *schema.Hold) { h.Slots = 1 })
		}},
		{"I8: the slots of \"s\"", func(m *Machine) { m.locks.get("s").pool.seats = 3 }},
		{"I8: the seat index of \"crowd\"", func(m *Machine) { m.locks.get("crowd").index.claimants[claimant{}] = nil }},
		{"I8: the seat index of \"crowd\" has an inconsistent list", func(m *Machine) { delete(m.locks.get("crowd").index.owners, "o1") }},
		{"I7: fence 2 has a deadline without", func(m *Machine) { editHold(m, 2, func(h *schema.Hold) { h.Limit = 0 }) }},
		{"I7: the deadline of fence 2", func(m *Machine) { editHold(m, 2, func(h *schema.Hold) { h.Limit = 201 }) }},
		{"I7: the deadline of fence 2", func(m *Machine) { hold(m, 2).timer = noTimer }},
		{"I13: 2 servers removed, with 1 distinct ids", func(m *Machine) { m.removed[1].ID = m.removed[0].ID }},
		{"I13: no server is named", func(m *Machine) { m.removed[0].ID = "" }},
		{"I13: 1025 servers removed", func(m *Machine) {
			for i := range schema.MaxRemoved - 1 {
				m.removed = append(m.removed, schema.RemoveServer{ID: fmt.Sprint(i)})
			}
		}},
		{"I19: tokens are revoked in a table of format 2", func(m *Machine) { m.format, m.revoked = 2, []uint64{1} }},
		{"I19: revoked token 1 is", func(m *Machine) { m.format, m.revoked = schema.FormatTokens, []uint64{1, 1} }},
		{"I19: revoked token 1 is", func(m *Machine) { m.format, m.revoked = schema.FormatTokens, []uint64{2, 1} }},
		{"I19: token files are listed in a table of format", func(m *Machine) { m.tokenFiles = make([]schema.ListToken, 1) }},
		{"I19: token file 0: a token file needs", func(m *Machine) {
			*m = *New()
			m.format, m.tokenFiles = 17, make([]schema.ListToken, 1)
		}},
		{"I19: token file 1 is repeated", func(m *Machine) {
			f := schema.ListToken{ID: 1, Name: "ann", Role: "client", Key: "k", Expires: 1}
			*m = *New()
			m.format, m.tokenFiles = 17, []schema.ListToken{f, f}
		}},
		{"I19: 16385 token files", func(m *Machine) { m.tokenFiles = make([]schema.ListToken, schema.MaxTokenFiles+1) }},
		{"I19: 65537 tokens", func(m *Machine) { m.format, m.revoked = schema.FormatTokens, make([]uint64, maxRevoked+1) }},
		{"I11: there are 2 turns for 3 claimants", func(m *Machine) { m.turns.live[claimant{}] = 9 }},
		{"I11: the time of the turn of \"eve\" is wrong", func(m *Machine) { m.turns.list[1].at = 9 }},
		{"I11: the time of the turn of \"eve\" is wrong", func(m *Machine) { m.turns.list[1].at = 11 }},
		{"I12: queue number 1: set aside is", func(m *Machine) { m.sessions[1].node.Away = true }},
		{"I12: queue number 1: set aside is", func(m *Machine) {
			m.waits.claims[0].wait.Request.Process.Host = "h"
			m.pauses = schema.Pauses{{Pause: schema.Pause{Scope: schema.ScopeHost, Name: "h"}}}
		}},
		{"I20: a table of format 1 has pauses", func(m *Machine) { m.pauses = schema.Pauses{{Pause: schema.Pause{Name: "z"}}} }},
		{"I20: the pause of \"z\" is repeated", func(m *Machine) {
			m.format, m.pauses = schema.FormatPauses, schema.Pauses{{Pause: schema.Pause{Name: "z"}}, {Pause: schema.Pause{Name: "z"}}}
		}},
		{"I20: there are too many pauses", func(m *Machine) { m.pauses = make(schema.Pauses, schema.MaxPrefixes+1) }},
		{"I20: the table should have settled", func(m *Machine) { m.format, m.settled = schema.FormatPauses, m.now }},
		{"I20: the table counts as reverted", func(m *Machine) { m.reverted = true }},
		{"I20: the queues stand still", func(m *Machine) { m.returnBy = m.now + 1 }},
		{"I20: a counter is below the floor", func(m *Machine) { m.format, m.floor = schema.FormatPauses, 1<<30 }},
		{"I12: queue number 1: set aside is", func(m *Machine) { wait(m, 1).setAside() }},
		{"I7: fence 1 should have ended", func(m *Machine) { m.now = 111 }},
		{"I7: the deadlines are out of order", func(m *Machine) { m.deadlines.swap(0, 1) }},
		{"I7: 4 deadlines", func(m *Machine) { m.deadlines = append(m.deadlines, timer{}) }},
		{"I8: the index of origins", func(m *Machine) { clear(m.origins) }},
		{"I8: the index of origins", func(m *Machine) { m.origins[schema.Origin{Host: "empty"}] = originClaims{} }},
		{"I8: the index of origins", func(m *Machine) { m.origins[hold(m, 1).hold.Process.Origin()].head.originPrev = wait(m, 1) }},
		{"I8: a lock has changed the lockExtra", func(m *Machine) { m.noLockExtra.dirty = true }},
		{"I8: the index of requests", func(m *Machine) { m.asks.put(schema.Ask{Node: 1, Seq: 999}, hold(m, 1)) }},
		{"I8: nodes have waiters", func(m *Machine) { m.sessions[0].waits[999] = wait(m, 1) }},
	} {
		t.Run(fmt.Sprint(i), func(t *testing.T) {
			m := sampleTable(t)
			tc.damage(m)
			if err := m.Check(); err == nil || !strings.Contains(err.Error(), tc.want) {
				t.Errorf("got %v, want %s", err, tc.want)
			}
		})
	}
}
