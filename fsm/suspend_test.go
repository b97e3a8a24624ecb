package fsm

import (
	"strings"
	"testing"

	"github.com/lockerd/lockerd/fsm/internal/wire"
	"github.com/lockerd/lockerd/fsm/schema"
)

func fullSuspended() schema.Event {
	e := fullEvent()
	e.Kind, e.Cause, e.Context = schema.EventSuspended, schema.CauseNone, "/var/jobs/a b.ckpt"
	return e
}

// tableWithSuspensions returns a table with suspended, resumed and ordinary holds.
func tableWithSuspensions(t testing.TB) *Machine {
	t.Helper()
	// The job of ann has not ended yet. The job of bob was resumed with the owner eve, and
	// runs. The job of flo was resumed with the owner gus, and does not run yet.
	m := New()
	auto := schema.Process{Host: "h", PID: 1}
	for i, c := range []schema.Command{
		schema.NodeJoin{Name: "n1", Nonce: [16]byte{1}},
		schema.Acquire{Owner: "ann", Locks: []string{"a", "b"}, Choice: schema.All, Lease: 300, Process: auto, Autounlock: true}, // fence 1
		schema.Acquire{Owner: "bob", Locks: []string{"c"}, Limit: 200, Process: auto, Autounlock: true},                          // fence 2
		schema.Acquire{Owner: "cat", Locks: []string{"d"}},                                                                       // fence 3
		schema.Acquire{Owner: "dan", Locks: []string{"a"}, Block: true},
		schema.Suspend{Fence: 1, By: "root@h", Context: "/c/1", ContextID: "1"},
		schema.Suspend{Fence: 2, By: "root@h", Ended: true},
		schema.Resume{Fence: 2, By: "root@g", Owner: "eve", Limit: 50, Process: schema.Process{Host: "g", PID: 9}, Autounlock: true}, // fence 4
		schema.Renew{Owner: "eve", Fence: 4},
		schema.Acquire{Owner: "flo", Locks: []string{"f"}}, // fence 5
		schema.Suspend{Fence: 5, By: "root@h", Context: "/c/5", ContextID: "5", Ended: true},
		schema.Resume{Fence: 5, ContextID: "5", By: "root@g", Owner: "gus", Process: schema.Process{Host: "g", PID: 10}, Autounlock: true}, // fence 6
	} {
		p := schema.Proposal{Command: c}
		if i > 0 {
			p.Ask = schema.Ask{Node: 1, Seq: uint64(i)}
		}
		m.Apply(schema.Entry{Now: 10, Proposals: []schema.Proposal{p}})
	}
	mustCheck(t, m)
	if c := m.Counts(); c.Holds != 4 || c.Fence != 6 {
		t.Fatalf("got %+v, want 4 holds and fence 6", c)
	}
	return m
}

func TestCheckFindsBadSuspendedHolds(t *testing.T) {
	for want, edit := range map[string]func(*schema.Hold){
		"tied to a holder":                 func(h *schema.Hold) { h.Lease = 5 },
		"fence 1 is suspended, but":        func(h *schema.Hold) { h.Attached = true },
		"I18: fence 1 is suspended in ":    func(h *schema.Hold) { h.Suspended = &schema.Suspension{By: "x", At: 11, Job: 1} },
		"I18: fence 1: a suspension needs": func(h *schema.Hold) { h.Suspended = &schema.Suspension{Job: 1} },
		"has control":                      func(h *schema.Hold) { h.Suspended = &schema.Suspension{By: "x", Context: "\n", Job: 1} },
		"context id is 65 bytes": func(h *schema.Hold) {
			h.Suspended = &schema.Suspension{By: "x", ContextID: strings.Repeat("x", schema.MaxContextID+1), Job: 1}
		},
		"a job that was saved under fence 0": func(h *schema.Hold) { h.Suspended = &schema.Suspension{By: "x"} },
		"a job that was saved under fence 2": func(h *schema.Hold) { h.Suspended = &schema.Suspension{By: "x", Job: 2} },
		"is suspended and resumed":           func(h *schema.Hold) { h.Resumed = h.Suspended },
		"before its job had ended":           func(h *schema.Hold) { h.Suspended, h.Resumed = nil, h.Suspended },
	} {
		m := tableWithSuspensions(t)
		c := m.holds.byKey.get(1)
		h := *c.hold
		edit(&h)
		c.hold = &h
		m.holds.set(c.pos, &h)
		if err := m.Check(); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %s", err, want)
		}
	}
}

// A refused Resume quotes four names, and quoting makes invalid UTF-8 four times as long. The
// refusal is a remembered answer, so it must fit into a snapshot.
func TestSnapshotWithALongRefusalCanBeRestored(t *testing.T) {
	name := strings.Repeat("\xff", 64)
	m := New()
	apply(m,
		schema.NodeJoin{Name: "n", Nonce: [16]byte{1}},
		schema.Acquire{Owner: "ann", Locks: []string{name}, Process: schema.Process{Host: name, PID: 1}},
		schema.Suspend{Fence: 1, By: name, Context: name},
	)
	out := m.Apply(schema.Entry{Proposals: []schema.Proposal{{Ask: schema.Ask{Node: 1, Seq: 1}, Command: schema.Resume{Fence: 1, Owner: "bob"}}}})
	r := out.Results[0]
	if r.Code != schema.Refused || len(r.Reason) != schema.MaxReason {
		t.Fatalf("got %+v, want a refusal that is cut to %d bytes", r, schema.MaxReason)
	}
	if _, err := restoreFlawless(encode(t, m)); err != nil {
		t.Error(err)
	}

	// Earlier builds did not cut the reason. Their snapshots and results must be readable too.
	r.Reason = suspendedText(m.Hold(1)) + ", and it is not known to have ended on " + wire.Brief(name)
	m.session(1).remember(1, r)
	if _, err := restoreFlawless(encode(t, m)); err != nil {
		t.Errorf("a snapshot of an earlier build: %v", err)
	}
	if got, _, err := schema.DecodeResult(schema.AppendResult(nil, r)); err != nil || got.Reason != r.Reason {
		t.Errorf("a result of an earlier build: got %q, %v", got.Reason, err)
	}
}
