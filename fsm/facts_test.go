package fsm

import (
	"reflect"
	"testing"

	"github.com/lockerd/lockerd/internal/rules/fact"
)

// writerTable has one hold, with the fence 1.
func writerTable(t *testing.T, format uint64, then ...Command) *Machine {
	m := New()
	job := Acquire{Owner: "pod_1_ann", Locks: []string{"db"}, Process: Process{Host: "pod", PID: 1, Boot: "b/7"}, Autounlock: true}
	job.Failover, job.Notice = 60_000, 1000
	m.execute(Ask{}, UseFormat{format})
	for _, c := range append([]Command{job}, then...) {
		r := m.execute(Ask{1, 1}, c)
		if r.Code != Done && r.Code != Granted {
			t.Fatalf("%+v: got %+v", c, r)
		}
	}
	return m
}

func TestTextsDecideOnlyInEarlierFormats(t *testing.T) {
	const owner = "pod_1_ann"
	mounts := []fact.Mount{fact.NewMount("0:53", "filer:/a"), fact.NewMount("0:54", "filer:/b")}
	pin := Renew{Owner: owner, Fence: 1, Pin: Pin{1, true}, PinnedBy: "other words", PinKind: fact.PinWrites}
	again := pin
	again.Pin.Turn++
	for format, want := range map[uint64]fact.Facts{
		formatFacts - 1: {Kept: fact.KeptLeftovers, Pin: fact.PinProcess},
		formatFacts:     {Kept: fact.KeptWrites, Pin: fact.PinWrites, Writes: fact.Writes{Kind: fact.WritesSeen, Mounts: mounts}},
	} {
		h := writerTable(t, format, pin, RenewHolds{[]Renewal{again.Short()}},
			NoteWarning{Owner: owner, Fence: 1, Turn: 5, Text: "disk full", Writes: &fact.Writes{Kind: fact.WritesSeen, Mounts: mounts[:1]}},
			NoteWarning{Owner: owner, Fence: 1, Turn: 1, Writes: &fact.Writes{Kind: fact.WritesSeen, Mounts: mounts[1:]}},
			KeptBy{Fence: 1, Text: "other words", Kind: fact.KeptWrites}).Hold(1)
		if got := h.Facts(); !reflect.DeepEqual(got, want) || h.Warning() != "disk full" {
			t.Errorf("format %d: got %+v and the warning %q, want %+v", format, got, h.Warning(), want)
		}
	}
}

func TestSnapshotsKeepFacts(t *testing.T) {
	const owner = "pod_1_ann"
	for _, list := range [][]Command{
		{KeptBy{Fence: 1, Text: "cc1 (7)", Kind: fact.KeptCutShort}},
		{Renew{Owner: owner, Fence: 1, Pin: Pin{1, true}, PinKind: fact.PinWrites}},
		{NoteWarning{Owner: owner, Fence: 1, Turn: 1, Writes: &fact.Writes{Kind: fact.WritesNamed, Path: "/nfs", Mounts: []fact.Mount{fact.NewMount("0:53", "filer:/a")}}}},
		{NoteGone{Ask{1, 1}, 1000}},
		{KeptBy{Fence: 1, Text: "cc1 (7)", Kind: fact.KeptCutShort}, KeptBy{Fence: 1}},
	} {
		want := writerTable(t, formatFacts, list...).Hold(1)
		got, r := new(Hold), reader{b: appendHold(nil, want)}
		r.hold(got, formatFacts, false)
		if r.end() != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("after %+v: got %+v, %v", list, got.stated(), r.end())
		}
	}
}

func TestKindsEndWithTheirTexts(t *testing.T) {
	const owner = "pod_1_ann"
	h := writerTable(t, formatFacts,
		Renew{Owner: owner, Fence: 1, Pin: Pin{1, true}, PinKind: fact.PinWrites},
		KeptBy{Fence: 1, Text: "cc1 (7)", Kind: fact.KeptCutShort},
		Renew{Owner: owner, Fence: 1, Pin: Pin{2, false}},
		Move{Owner: owner, Fence: 1, Process: Process{Host: "pod", PID: 2, Boot: "b/7"}}).Hold(1)
	if got := h.Facts(); !reflect.DeepEqual(got, fact.Facts{}) {
		t.Errorf("got %+v", got)
	}
}
