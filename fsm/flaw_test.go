package fsm

import (
	"errors"
	"fmt"
	"io"
	"iter"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/fsm/internal/runs"
	"github.com/lockerd/lockerd/fsm/internal/wire"
	"github.com/lockerd/lockerd/fsm/jobs"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/test/testenv"
)

// restoreFlawless is Restore, but refuses a table that breaks any rule. Every other table must pass the
// check of a new snapshot, or a healthy server would keep its log for ever.
func restoreFlawless(b []byte) (*Machine, error) {
	m, err := Restore(b)
	if err == nil && m.Flaw() != nil {
		return nil, fmt.Errorf("%w: %w", wire.ErrCorrupt, m.Flaw())
	}
	if err == nil {
		err = m.Snapshot().EncodeChecked(func([]byte) error { return nil })
	}
	return m, err
}

// Released servers have written such snapshots in format 9.
func TestAnswerWithTheLongestPrefixIsRead(t *testing.T) {
	p := replicaPair{New(), New()}
	longest := schema.Selection{Lock: strings.Repeat("x", schema.MaxName), Prefix: true}
	p.mustApply(t, schema.Ask{}, schema.UseFormat{Format: schema.FormatResults}, schema.NodeJoin{Name: "n", Nonce: [16]byte{1}}, schema.Dismiss{Selection: longest, For: 1000})
	p.mustApply(t, schema.Ask{Node: 1, Seq: 1}, schema.Dismiss{Selection: longest})
	if got := p.restarted.session(1).answer(1).Locks; !slices.Equal(got, []string{longest.Lock + "*"}) {
		t.Errorf("the answer names %q, want the prefix", got)
	}
}

func (p *replicaPair) mustApply(t *testing.T, ask schema.Ask, commands ...schema.Command) {
	t.Helper()
	for _, c := range commands {
		r, err := p.apply(schema.Entry{Proposals: []schema.Proposal{{Ask: ask, Command: c}}})
		if err != nil || r.Code == schema.Refused {
			t.Fatalf("%T: %v %s", c, err, r.Reason)
		}
	}
}

func TestDrainCoversNoWaiterWithoutAHost(t *testing.T) {
	site := schema.NoteHosts{Set: []schema.Host{{Origin: schema.Origin{Host: "h1", Boot: "x"}, Below: true}}}
	holder, drain := schema.Acquire{Owner: "ann", Locks: []string{"a"}}, schema.Pause{Scope: schema.ScopeHost, Name: "h1"}
	waiter := schema.Acquire{Owner: "bob", Locks: []string{"a"}, Block: true, Process: schema.Process{Boot: "x/7"}}
	for _, log := range [][]schema.Command{{waiter, drain}, {drain, waiter}, {drain, waiter, schema.Unpause{Scope: schema.ScopeHost, Name: "h1"}}} {
		log = append([]schema.Command{site, holder}, log...)
		p := replicaPair{New(), New()}
		p.mustApply(t, schema.Ask{}, schema.UseFormat{Format: schema.LatestFormat})
		p.mustApply(t, schema.Ask{}, log...)

		upgraded := New()
		apply(upgraded, slices.Concat([]schema.Command{schema.UseFormat{Format: schema.FormatNameless - 1}}, log, []schema.Command{schema.UseFormat{Format: schema.FormatNameless}})...)
		mustCheck(t, upgraded)
	}
}

// Restore and EncodeChecked must agree, or a server would give up its log for a snapshot that it then refuses.
func TestOnlyTablesWithTwoHoldersAreRefused(t *testing.T) {
	const plain, slot, otherSlot, parent, part, otherPart = 1, 2, 3, 4, 5, 6
	table := func() *Machine {
		take := func(owner, lock string, ticket schema.Ticket) schema.Acquire {
			return schema.Acquire{Owner: owner, Locks: []string{lock}, Mode: schema.Slots, Slots: 4, Extras: schema.Extras{Notice: 40, Terms: &schema.Terms{Take: 1, Ticket: ticket}}}
		}
		whole := take("ann", "q", schema.Ticket{Seal: schema.Seal{1}})
		whole.Guests, whole.Terms.Take = true, 2
		m := New()
		apply(m, schema.UseFormat{Format: schema.LatestFormat}, schema.Acquire{Owner: "ann", Locks: []string{"a"}}, take("ann", "p", schema.Ticket{}), take("bob", "p", schema.Ticket{}),
			whole, take("bob", "q", schema.Ticket{Fence: parent, Seal: schema.Seal{1}}), take("cat", "q", schema.Ticket{Fence: parent, Seal: schema.Seal{1}}), schema.Acquire{Owner: "bob", Locks: []string{"a"}, Block: true})
		return m
	}
	for _, c := range []struct {
		rule   string
		opens  bool
		damage func(*Machine)
	}{
		{"I4: queue number 1 could be granted", true, func(m *Machine) { m.Hold(plain).Locks = []string{"b"} }},
		{"I7: queue number 1", true, func(m *Machine) { m.OldestWait().Since += 1000 }},
		{"I10: queue number 1", true, func(m *Machine) { m.OldestWait().Ask = schema.Ask{Node: 7, Seq: 1} }},
		{"owner: 200000 is more", true, func(m *Machine) { m.Hold(plain).Owner = strings.Repeat("x", 200_000) }},
		{"control characters", true, func(m *Machine) { m.Hold(plain).Command = "a\nb" }},
		{"I8: the deadlock", true, func(m *Machine) {
			m.deadlocks.cycles[1] = &schema.Cycle{Links: []schema.Link{{Outer: 99, QueueNumber: 1}}}
		}},
		{"I1:", false, func(m *Machine) { m.Hold(plain).Locks = []string{"p"} }}, // behind a waiter that could be granted
		{"I1:", false, func(m *Machine) { m.Hold(slot).Detail.Numbers = m.Hold(otherSlot).Detail.Numbers }},
		{"I2:", false, func(m *Machine) { m.fence-- }},
		{"I23:", false, func(m *Machine) { m.Hold(plain).Failover, m.Hold(plain).Contact = 60_000, schema.ContactForfeit }},
		{"I27:", false, func(m *Machine) { m.Hold(part).Detail.Numbers = []uint32{3} }},
		{"I30:", false, func(m *Machine) { m.Hold(part).Detail.Numbers = m.Hold(otherPart).Detail.Numbers }},
	} {
		m := table()
		c.damage(m)
		_, unreadable := encodeChecked(m.Snapshot())
		back, err := Restore(encode(t, m))
		if (err == nil) != c.opens || errors.Is(unreadable, ErrUnreadable) == c.opens {
			t.Errorf("%s: Restore says %v, and EncodeChecked %v", c.rule, err, unreadable)
			continue
		}
		if c.opens {
			err = back.Flaw()
			back.Recover(1, 0)
			if back.Snapshot().HoldsDigest() != m.Snapshot().HoldsDigest() {
				t.Errorf("%s: the holds have changed", c.rule)
			}
		}
		if !strings.Contains(fmt.Sprint(err), c.rule) {
			t.Errorf("got %v, want %s", err, c.rule)
		}
	}
}

// Each changed byte stands for a mistake of the encoder. The chunks are single bytes, so every read meets an end.
func TestReadingBackPassesOnlyWhatRestoresTheHolds(t *testing.T) {
	testenv.Sequential(t)
	s := sampleTable(t).Snapshot()
	good, _ := encodeChecked(s)
	readBack := func(b []byte) error {
		next, stop := iter.Pull(slices.Chunk(b, 1))
		defer stop()
		return s.readBack(s.holdsByFence(), next)
	}
	err := readBack(good)
	if err != nil {
		t.Fatal(err)
	}
	for i := range good {
		b := slices.Clone(good)
		b[i] ^= 1
		if readBack(b) == nil || readBack(good[:i]) == nil {
			t.Fatalf("byte %d: a wrong checksum or a missing end has passed", i)
		}
		b = seal(b[:len(b)-4])
		m, err := Restore(b)
		if readBack(b) == nil && (err != nil || m.Snapshot().HoldsDigest() != s.HoldsDigest()) {
			t.Errorf("byte %d has passed, but the holds do not return: %v", i, err)
		}
	}
}

// Each change stands for an encoder that loses something, and still writes a snapshot that opens.
func TestReadingBackNoticesWhatARestoreWouldLack(t *testing.T) {
	table := func() *Snapshot {
		p := replicaPair{New(), New()}
		p.mustApply(t, schema.Ask{}, schema.UseFormat{Format: schema.LatestFormat}, schema.NodeJoin{Name: "n", Nonce: [16]byte{1}},
			schema.NoteHosts{Set: []schema.Host{{Origin: schema.Origin{Host: "h1", Boot: "x"}}}}, schema.SetSlots{Lock: "p", Count: 4, PerUser: 2})
		p.mustApply(t, schema.Ask{Node: 1, Seq: 1}, schema.Dismiss{Selection: schema.Selection{Lock: "x"}, For: 1000})
		s, failed := p.running.Snapshot(), &jobs.Run{}
		s.histories = []*runs.History{{Lock: "a"}, {Lock: "b"}}
		s.results.Results = []*jobs.Result{{JobID: schema.JobID{Lock: "a"}, Last: failed, Failure: failed, Failures: 2}}
		return s
	}
	for lost, change := range map[string]func(*Snapshot){
		"nothing":           func(*Snapshot) {},
		"a history":         func(s *Snapshot) { s.histories = s.histories[1:] },
		"a history's name":  func(s *Snapshot) { s.histories[1].Lock = "a" },
		"a result":          func(s *Snapshot) { s.results.Results = nil },
		"a result's run":    func(s *Snapshot) { s.results.Results[0].Failure = nil },
		"a failure":         func(s *Snapshot) { s.results.Results[0].Failures-- },
		"an answer":         func(s *Snapshot) { s.sessions[0].answers = nil },
		"a host":            func(s *Snapshot) { s.records = nil },
		"a silenced job":    func(s *Snapshot) { s.results.Mutes = nil },
		"the cap of a pool": func(s *Snapshot) { s.pools[0].PerUser = 0 },
	} {
		written := table()
		change(written)
		next, stop := iter.Pull(func(yield func([]byte) bool) {
			_ = written.Encode(func(b []byte) error { yield(b); return nil })
		})
		err := table().readBack(nil, next)
		stop()
		if (err == nil) != (lost == "nothing") {
			t.Errorf("with %s lost, the check says: %v", lost, err)
		}
	}
}

func TestReadingBackKeepsNoSecondTable(t *testing.T) {
	heap := func() int64 {
		var stats runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&stats)
		return int64(stats.HeapAlloc)
	}
	m, empty := New(), heap()
	for i := range 20_000 {
		apply(m, schema.Acquire{Owner: fmt.Sprint("node0001.example.com_4711_", i), Locks: []string{fmt.Sprint("render/shot/", i)}})
	}
	full, most := heap(), int64(0)
	err := m.Snapshot().EncodeChecked(func([]byte) error {
		most = max(most, heap())
		return nil
	})
	if err != nil || most-full > (full-empty)/8 {
		t.Errorf("%v: the table takes %d bytes, and reading it back %d more", err, full-empty, most-full)
	}
	runtime.KeepAlive(m)
}

func TestFailedWriteIsNoMistakeOfTheEncoder(t *testing.T) {
	err := sampleTable(t).Snapshot().EncodeChecked(func([]byte) error { return io.ErrShortWrite })
	if !errors.Is(err, io.ErrShortWrite) || errors.Is(err, ErrUnreadable) {
		t.Errorf("got %v, want only the error of the write", err)
	}
}
