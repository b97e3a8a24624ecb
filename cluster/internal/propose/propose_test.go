package propose

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/lockerd/lockerd/cluster/internal/replica"
	"github.com/lockerd/lockerd/fsm/schema"
)

// TestBatchesAreBounded fills the leader's queue with commands of all sizes. The table must be
// able to decode every batch. No batch may end early while more commands fit. Every command is
// in exactly one batch, and the commands keep their order, because none is urgent.
func TestBatchesAreBounded(t *testing.T) {
	names := func(n, size int) []string {
		list := make([]string, n)
		for i := range list {
			list[i] = fmt.Sprintf("%0*d", size, i)
		}
		return list
	}
	fences := make([]schema.Fence, schema.MaxNamed)
	queueNumbers := make([]schema.QueueNumber, schema.MaxNamed)
	incarnations := make([]schema.Incarnation, schema.MaxNamed)
	for i := range fences {
		fences[i], queueNumbers[i], incarnations[i] = ^schema.Fence(0), ^schema.QueueNumber(0), ^schema.Incarnation(0)
	}
	mixes := map[string][]schema.Command{
		"small":   {schema.Tick{}},
		"usual":   {schema.Acquire{Owner: "amy", Locks: []string{"a"}}, schema.Release{Owner: "amy", Locks: []string{"a"}}},
		"largest": {schema.Acquire{Owner: strings.Repeat("o", schema.MaxOwner), Locks: names(schema.MaxLocks, schema.MaxName), Process: schema.Process{Host: strings.Repeat("h", schema.MaxHost), PID: 1, Boot: strings.Repeat("b", schema.MaxHost)}}},
		"deaths":  {schema.ProcessGone{Process: schema.Process{Host: strings.Repeat("h", schema.MaxHost), PID: 1}, Fences: fences, QueueNumbers: queueNumbers}},
		"suspensions": {
			schema.Suspend{Fence: 1, By: strings.Repeat("o", schema.MaxOwner), Context: strings.Repeat("c", schema.MaxContext), ContextID: strings.Repeat("i", 32)},
			schema.Resume{Fence: 1, By: "amy", Owner: strings.Repeat("o", schema.MaxOwner)},
		},
		"connections": {schema.NodesAway{Nodes: incarnations}, schema.NodesBack{Nodes: incarnations}},
		"mixed": {
			schema.Tick{},
			schema.Release{Owner: "amy", Locks: names(schema.MaxLocks, schema.MaxName)},
			schema.Withdraw{Ask: schema.Ask{Node: 1, Seq: 3}},
			schema.Break{By: strings.Repeat("o", schema.MaxOwner), Locks: names(9, 999)},
			schema.NodeJoin{Name: "n", Nonce: [16]byte{1}},
		},
	}
	for name, mix := range mixes {
		t.Run(name, func(t *testing.T) {
			lead := New(lenient(), 0)
			all := 10_000
			if name != "small" && name != "usual" {
				all = 300
			}
			numbered := func(seq uint64) schema.Proposal {
				return schema.Proposal{Ask: schema.Ask{Node: ^schema.Incarnation(0), Seq: seq}, Floor: ^uint64(0), Command: mix[int(seq-1)%len(mix)]}
			}
			for i := range all {
				lead.Enqueue(numbered(uint64(i+1)), func(schema.Result, error) {})
			}
			next := uint64(1)
			for {
				batch := lead.take(nil)
				if len(batch) == 0 {
					break
				}
				size := 0
				for _, p := range batch {
					size += len(p.encoded)
				}
				b := lead.entry(batch)
				e, err := schema.DecodeEntry(b)
				if err != nil || len(e.Proposals) != len(batch) {
					t.Fatalf("decode a batch of %d commands and %d bytes: got %d commands, %v", len(batch), len(b), len(e.Proposals), err)
				}
				for _, p := range e.Proposals {
					if p.Ask.Seq != next {
						t.Fatalf("got command %d, want %d", p.Ask.Seq, next)
					}
					next++
				}
				if len(batch) > 1 && len(b) > maxEntry {
					t.Errorf("a batch of %d commands has %d bytes, want at most %d", len(batch), len(b), maxEntry)
				}
				if next <= uint64(all) && len(batch) < maxBatch && size+len(schema.AppendProposal(nil, numbered(next))) <= maxEntry-entryHead {
					t.Errorf("a batch ends after %d commands and %d bytes, although the next command fits", len(batch), size)
				}
			}
			if next != uint64(all)+1 {
				t.Errorf("the batches have %d commands, want %d", next-1, all)
			}
		})
	}
}

// TestEndedTermRejectsItsCommands ends a leader's term while a command is queued, and queues
// another one afterwards.
func TestEndedTermRejectsItsCommands(t *testing.T) {
	lead := New(lenient(), 0)
	answers := make(chan error, 2)
	done := func(_ schema.Result, err error) { answers <- err }
	lead.Enqueue(schema.Proposal{Command: schema.Tick{}}, done)
	lead.close()
	lead.Enqueue(schema.Proposal{Command: schema.Tick{}}, done)
	for range 2 {
		if err := <-answers; !errors.Is(err, ErrNotLeading) {
			t.Errorf("got %v, want %v", err, ErrNotLeading)
		}
	}
}

// A release that passed the mark could give its lock to a waiter of the disconnected node.
func TestReleasePassesABacklogButNoDisconnection(t *testing.T) {
	lead := New(lenient(), 0)
	hangUp := schema.HangUp{Ask: schema.Ask{Node: 1, Seq: 1}, Grace: 1000} // the renewal must still undo it

	for range 2 { // the second round shows that the mark is forgotten
		var order []int
		for range maxBatch {
			lead.Enqueue(schema.Proposal{Command: schema.Tick{}}, func(schema.Result, error) {})
		}
		for i, c := range []schema.Command{schema.Tick{}, schema.Release{Fence: 1}, schema.NodesAway{Nodes: []schema.Incarnation{1}}, schema.Release{Fence: 2}, hangUp, schema.Renew{Owner: "amy", Fence: 3}} {
			lead.Enqueue(schema.Proposal{Command: c}, func(schema.Result, error) { order = append(order, i) })
		}
		for lead.queue.Len() > 0 {
			for _, p := range lead.take(nil) {
				p.done(schema.Result{}, nil)
			}
		}
		if want := []int{1, 4, 5, 0, 2, 3}; !slices.Equal(order, want) {
			t.Errorf("got the order %v, want %v", order, want)
		}
	}
}

// lenient returns a configuration that accepts every command, and has no log.
func lenient() Config {
	return Config{
		WallClock:  time.Now,
		Refuse:     func(schema.Command) (string, bool) { return "", false },
		Prepare:    func([]byte) error { return nil },
		Answered:   func([]schema.Result) {},
		HasWaiters: func(lock string) bool { return lock == "queued" },
	}
}

// applied is the future of an entry that is applied already.
type applied struct {
	raft.ApplyFuture
	response any
}

func (applied) Error() error    { return nil }
func (a applied) Response() any { return a.response }

// withTable returns a configuration whose log applies each entry to a replica, after the given delay.
func withTable(t *testing.T, delay time.Duration) Config {
	table := replica.New(replica.Hooks{
		Applied: func(schema.Outcome, int) {},
		Halt:    func(err error) { t.Errorf("the server stops: %v", err) },
	})
	cfg := lenient()
	cfg.Prepare = table.Prepare
	cfg.Apply = func(entry []byte, _ time.Duration) raft.ApplyFuture {
		time.Sleep(delay)
		return applied{response: table.Apply(&raft.Log{Index: table.AppliedIndex() + 1, Data: entry})}
	}
	return cfg
}

func TestUnreadableCommandStaysOutOfTheLog(t *testing.T) {
	lead := New(withTable(t, 0), 0)
	var got []schema.Code
	for _, owner := range []string{"ann", strings.Repeat("x", schema.MaxOwner+1), "bob"} {
		encoded := schema.AppendProposal(nil, schema.Proposal{Command: schema.Acquire{Owner: owner, Locks: []string{"a"}}})
		lead.add(proposal{encoded: encoded, done: func(r schema.Result, _ error) { got = append(got, r.Code) }}, schema.Acquire{})
	}
	lead.commit(lead.take(nil))
	if want := []schema.Code{schema.Granted, schema.Refused, schema.Busy}; !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestClockLeavesOutAStalledCommit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		lead := New(withTable(t, time.Minute), 500)
		time.Sleep(time.Hour)
		lead.StartClock()
		go lead.Run(t.Context())
		_, err := lead.Do(t.Context(), schema.Tick{})
		time.Sleep(time.Second)
		if got, want := lead.Now(), 1500+schema.Millis(stallTime.Milliseconds()); got != want || err != nil {
			t.Errorf("got the time %d and the error %v, want %d", got, err, want)
		}
	})
}

// A request may stay in the leader's queue for seconds, for example if the disk stalls.
func TestTimeInTheLeadersQueueAddsToTheAgeOfARequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		term := New(lenient(), 0)
		term.Enqueue(schema.Proposal{Command: schema.Acquire{Locks: []string{"a"}, Extras: schema.Extras{Once: 1, Age: 7}}}, nil)
		time.Sleep(3 * time.Second)
		e, err := schema.DecodeEntry(term.entry(term.take(nil)))
		if err != nil || e.Proposals[0].Command.(schema.Acquire).Age != 3007 {
			t.Errorf("got %+v, %v; want an age of 3007 ms", e, err)
		}
	})
}

func TestCommandThatCanWaitSharesTheNextEntry(t *testing.T) {
	const gap = queueWait / 4
	joins, renews := schema.Acquire{Owner: "amy", Locks: []string{"queued"}, Block: true}, schema.RenewHolds{}
	free, tries, shares, either := joins, joins, joins, joins
	free.Locks, tries.Block, shares.Mode, either.Locks = []string{"free"}, false, schema.Shared, []string{"queued", "free"}
	release := schema.Release{Fence: 1}
	for name, c := range map[string]struct {
		commands []schema.Command // a gap apart
		entries  []time.Duration
	}{
		"a handover":                     {[]schema.Command{joins, release}, []time.Duration{gap}},
		"no release comes":               {[]schema.Command{joins, joins, joins}, []time.Duration{queueWait}},
		"a renewal":                      {[]schema.Command{renews}, []time.Duration{RoutineWait}},
		"a waiter after a renewal":       {[]schema.Command{renews, joins}, []time.Duration{gap + queueWait}},
		"a renewal after a waiter":       {[]schema.Command{joins, renews}, []time.Duration{queueWait}},
		"a renewal after a handover":     {[]schema.Command{joins, release, renews}, []time.Duration{gap, 2*gap + RoutineWait}},
		"requests that may get the lock": {[]schema.Command{free, tries, shares, either}, []time.Duration{0, gap, 2 * gap, 3 * gap}},
	} {
		synctest.Test(t, func(t *testing.T) {
			cfg, began, written := withTable(t, 0), time.Now(), make(chan time.Duration, 8)
			apply := cfg.Apply
			cfg.Apply = func(entry []byte, timeout time.Duration) raft.ApplyFuture {
				written <- time.Since(began)
				return apply(entry, timeout)
			}
			lead := New(cfg, 0)
			lead.StartClock()
			go lead.Run(t.Context())
			for _, command := range c.commands {
				lead.Enqueue(schema.Proposal{Command: command}, func(schema.Result, error) {})
				time.Sleep(gap)
			}
			time.Sleep(time.Second)
			var got []time.Duration
			for range len(written) {
				got = append(got, <-written)
			}
			if !slices.Equal(got, c.entries) {
				t.Errorf("%s: got entries after %v, want %v", name, got, c.entries)
			}
		})
	}
}
