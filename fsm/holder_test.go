package fsm

import (
	"bytes"
	"errors"
	"reflect"
	"testing"

	"github.com/lockerd/lockerd/fsm/internal/wire"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/rules/fact"
)

func TestANoteOfAChildLastsAsAKeptByDoes(t *testing.T) {
	request := schema.Acquire{Locks: []string{"a"}, Owner: "ann", Autounlock: true, Process: schema.Process{Host: "w1", PID: 6}}
	for name, c := range map[string]struct {
		next schema.Command
		want bool
	}{
		"an upgrade": {schema.UseFormat{Format: schema.LatestFormat}, true},
		"a KeptBy":   {schema.KeptBy{Fence: 1}, false},
		"a move":     {schema.Move{Owner: "ann", Fence: 1, Process: schema.Process{Host: "w1", PID: 7}}, false},
	} {
		for _, format := range []uint64{schema.FormatChild - 1, schema.FormatChild} {
			note, err := schema.ForFormat(schema.NoteChild{Fence: 1}, format)
			if err != nil {
				t.Fatal(err)
			}
			m := New()
			apply(m, schema.UseFormat{Format: format}, request, note)
			before := m.Hold(1).KeptForChild()
			apply(m, c.next)
			if after := m.Hold(1).KeptForChild(); !before || after != c.want {
				t.Errorf("format %d: kept for a child: %v before %s, and %v after it", format, before, name, after)
			}
		}
	}
}

func TestOnlyACommandThatWasCutShortMakesItsLeftoversAnAlarm(t *testing.T) {
	for _, c := range []struct {
		format       uint64
		kind         fact.Kept
		runs, alarms bool
	}{
		{schema.FormatFacts, fact.KeptCutShort, false, true},
		{schema.FormatFacts, fact.KeptIntended, true, false},
		{schema.FormatFacts, "", false, false}, // a released lockersh, with or without --wait-all
		{schema.FormatFacts - 1, fact.KeptCutShort, false, false},
	} {
		leader := schema.Acquire{Owner: "ann", Locks: []string{"web"}, Call: schema.Call{Name: "web", Digest: 1}, Process: schema.Process{Host: "a", PID: 1}, Autounlock: true}
		standby := leader
		standby.Owner, standby.Block, standby.Standby = "bob", true, true
		m := New()
		apply(m, schema.UseFormat{Format: c.format}, leader, standby, schema.KeptBy{Fence: 1, Text: "sleep (7)", Kind: c.kind})
		due := m.now + 30_000

		// Neither another process nor a restart of the server starts the time again.
		m.now += 20_000
		m.execute(schema.Ask{}, schema.KeptBy{Fence: 1, Text: "sleep (8)", Kind: c.kind})
		m, err := Restore(encode(t, m))
		if err != nil {
			t.Fatal(err)
		}
		for now, alarms := range map[schema.Millis]bool{due - 1: false, due: c.alarms} {
			f, waitCounts := m.Finding(m.Hold(1), now), m.OldestCountedWait(now) != nil
			if f.RunsJob() != c.runs || f.NeedsPerson() != alarms || waitCounts != alarms {
				t.Errorf("%+v at %d: the hold is %v; its job runs: %v; the standby's wait counts: %v", c, now, f.Standing, f.RunsJob(), waitCounts)
			}
		}
	}
}

// writerTable has one hold, with the fence 1.
func writerTable(t *testing.T, format uint64, then ...schema.Command) *Machine {
	m := New()
	job := schema.Acquire{Owner: "pod_1_ann", Locks: []string{"db"}, Process: schema.Process{Host: "pod", PID: 1, Boot: "b/7"}, Autounlock: true}
	job.Failover, job.Notice = 60_000, 1000
	m.execute(schema.Ask{}, schema.UseFormat{Format: format})
	for _, c := range append([]schema.Command{job}, then...) {
		r := m.execute(schema.Ask{Node: 1, Seq: 1}, c)
		if r.Code != schema.Done && r.Code != schema.Granted {
			t.Fatalf("%+v: got %+v", c, r)
		}
	}
	return m
}

func TestTextsDecideOnlyInEarlierFormats(t *testing.T) {
	const owner = "pod_1_ann"
	mounts := []fact.Mount{fact.NewMount("0:53", "filer:/a"), fact.NewMount("0:54", "filer:/b")}
	pin := schema.Renew{Owner: owner, Fence: 1, Pin: schema.Pin{Turn: 1, Pinned: true}, PinnedBy: "other words", PinKind: fact.PinWrites}
	again := pin
	again.Pin.Turn++
	for format, want := range map[uint64]fact.Facts{
		schema.FormatFacts - 1: {Kept: fact.KeptLeftovers, Pin: fact.PinProcess},
		schema.FormatFacts:     {Kept: fact.KeptWrites, Pin: fact.PinWrites, Writes: fact.Writes{Kind: fact.WritesSeen, Mounts: mounts}},
	} {
		h := writerTable(t, format, pin, schema.RenewHolds{Renewals: []schema.Renewal{again.Short()}},
			schema.NoteWarning{Owner: owner, Fence: 1, Turn: 5, Text: "disk full", Writes: &fact.Writes{Kind: fact.WritesSeen, Mounts: mounts[:1]}},
			schema.NoteWarning{Owner: owner, Fence: 1, Turn: 1, Writes: &fact.Writes{Kind: fact.WritesSeen, Mounts: mounts[1:]}},
			schema.KeptBy{Fence: 1, Text: "other words", Kind: fact.KeptWrites}).Hold(1)
		if got := h.Facts(); !reflect.DeepEqual(got, want) || h.Warning() != "disk full" {
			t.Errorf("format %d: got %+v and the warning %q, want %+v", format, got, h.Warning(), want)
		}
	}
}

func TestSnapshotsKeepFacts(t *testing.T) {
	const owner = "pod_1_ann"
	for _, list := range [][]schema.Command{
		{schema.KeptBy{Fence: 1, Text: "cc1 (7)", Kind: fact.KeptCutShort}},
		{schema.Renew{Owner: owner, Fence: 1, Pin: schema.Pin{Turn: 1, Pinned: true}, PinKind: fact.PinWrites}},
		{schema.NoteWarning{Owner: owner, Fence: 1, Turn: 1, Writes: &fact.Writes{Kind: fact.WritesNamed, Path: "/nfs", Mounts: []fact.Mount{fact.NewMount("0:53", "filer:/a")}}}},
		{schema.NoteGone{Ask: schema.Ask{Node: 1, Seq: 1}, Grace: 1000}},
		{schema.KeptBy{Fence: 1, Text: "cc1 (7)", Kind: fact.KeptCutShort}, schema.KeptBy{Fence: 1}},
	} {
		want := writerTable(t, schema.FormatFacts, list...).Hold(1)
		got, r := new(schema.Hold), wire.Reader{Rest: schema.AppendHold(nil, want)}
		schema.ReadHold(&r, got, schema.FormatFacts, false)
		if r.End() != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("after %+v: got %+v, %v", list, got.StatedFacts(), r.End())
		}
	}
}

func TestKindsEndWithTheirTexts(t *testing.T) {
	const owner = "pod_1_ann"
	h := writerTable(t, schema.FormatFacts,
		schema.Renew{Owner: owner, Fence: 1, Pin: schema.Pin{Turn: 1, Pinned: true}, PinKind: fact.PinWrites},
		schema.KeptBy{Fence: 1, Text: "cc1 (7)", Kind: fact.KeptCutShort},
		schema.Renew{Owner: owner, Fence: 1, Pin: schema.Pin{Turn: 2, Pinned: false}},
		schema.Move{Owner: owner, Fence: 1, Process: schema.Process{Host: "pod", PID: 2, Boot: "b/7"}}).Hold(1)
	if got := h.Facts(); !reflect.DeepEqual(got, fact.Facts{}) {
		t.Errorf("got %+v", got)
	}
}

func TestOutputLeavesNoTraceInTheTable(t *testing.T) {
	m := New()
	o := schema.Output{Owner: "o", Locks: []string{"a"}, Fence: 1, Path: "/secret", Ended: true, Size: 6, Tail: "secret"}
	m.Apply(schema.Entry{Proposals: []schema.Proposal{
		{Command: schema.UseFormat{Format: schema.FormatOutput}}, {Command: schema.Acquire{Owner: "o", Locks: o.Locks, Extras: schema.Extras{Record: true}}},
	}})
	out := m.Apply(schema.Entry{Proposals: []schema.Proposal{{Command: o}}})
	if !reflect.DeepEqual(out, schema.Outcome{Results: []schema.Result{{}}}) {
		t.Errorf("got %+v, want no effect", out)
	}
	err := m.Snapshot().Encode(func(chunk []byte) error {
		if bytes.Contains(chunk, []byte("secret")) {
			return errors.New("the snapshot has the output")
		}
		return nil
	})
	if err != nil {
		t.Error(err)
	}
	if _, err := schema.ForFormat(o, schema.FormatOutput-1); !errors.Is(err, schema.ErrFormat) {
		t.Errorf("an earlier format: got %v, want ErrFormat", err)
	}
}
