package view

import (
	"testing"
	"time"

	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/rules/fact"
)

func TestWaiterWithOnceGivesUpOnlyOnALostRunOfItsJob(t *testing.T) {
	const minute = 60_000
	heard := time.Unix(1_800_000_000, 0)
	silent := schema.NoteHosts{Set: []schema.Host{{Origin: schema.Origin{Host: "w1"}, State: schema.HostSilent, Heard: schema.Millis(heard.UnixMilli())}}}
	pin := schema.Renew{Owner: "w1_1_ann", Fence: 1, Pin: schema.Pin{Turn: 1, Pinned: true}}
	left := schema.KeptBy{Fence: 1, Text: "sleep (7)", Kind: fact.KeptCutShort}
	type story = []schema.Command
	same := func(_, _ *schema.Acquire) {}
	noFailover := func(run, _ *schema.Acquire) { run.Failover = 0 }
	for name, c := range map[string]struct {
		change  func(run, call *schema.Acquire)
		story   story
		silence time.Duration
		lost    bool
	}{
		"pinned":                {same, story{pin, silent}, time.Minute, true},
		"pinned, too early":     {same, story{pin, silent}, 59 * time.Second, false},
		"pinned, in contact":    {same, story{pin}, time.Hour, false},
		"about to fail over":    {same, story{silent}, time.Hour, false},
		"no failover time":      {noFailover, story{silent}, 2 * time.Minute, true},
		"before the site's":     {noFailover, story{silent}, time.Minute, false},
		"an earlier window":     {func(_, call *schema.Acquire) { call.Once = 1 }, story{pin, silent}, time.Minute, true},
		"a retry":               {func(_, call *schema.Acquire) { call.Retry = true }, story{pin, silent}, time.Hour, false},
		"another job":           {func(_, call *schema.Acquire) { call.Call.Name = "other" }, story{pin, silent}, time.Hour, false},
		"children of a program": {same, story{left}, 0, true},
		"those of a command":    {func(run, _ *schema.Acquire) { run.Anchors = true }, story{left}, 0, false},
	} {
		run := schema.Acquire{
			Owner: "w1_1_ann", Locks: []string{"db"}, Block: true, Process: schema.Process{Host: "w1", PID: 1}, Autounlock: true,
			Call: schema.Call{Name: "dump", Digest: 1}, Extras: schema.Extras{Failover: minute, Notice: 1000, Once: 10 * minute},
		}
		call := run
		call.Owner, call.Process.Host = "w2_1_ann", "w2"
		c.change(&run, &call)
		m := fsm.New()
		node := m.Apply(schema.Entry{Proposals: []schema.Proposal{{Command: schema.NodeJoin{Name: "s1", Nonce: [16]byte{1}}}}}).Results[0].Node
		for i, command := range append(story{schema.UseFormat{Format: schema.LatestFormat}, run, call}, c.story...) {
			m.Apply(schema.Entry{Now: schema.Millis(10 * i), Proposals: []schema.Proposal{{Ask: schema.Ask{Node: node, Seq: uint64(i + 1)}, Command: command}}})
		}
		if m.QueueLen("db") != 1 {
			t.Fatalf("%s: the call does not wait", name)
		}
		found := runAhead(&m.View, Concern{Once: 1, Failover: 2 * minute}, heard.Add(c.silence))
		if lost := len(found) > 0 && found[0].Run.Lost != ""; lost != c.lost {
			t.Errorf("%s: the run is lost: %v", name, lost)
		}
	}
}
