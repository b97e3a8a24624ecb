package fsm

import (
	"reflect"
	"testing"

	"github.com/lockerd/lockerd/fsm/internal/wire"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/rules/fact"
)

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
