package schema

import (
	"bytes"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/fsm/internal/wire"
)

func TestOnlyCommandsAreValid(t *testing.T) {
	for _, c := range []Command{nil, &Tick{}, &Acquire{Locks: []string{"a"}}, Paused{}} {
		err := Validate(c)
		if !errors.Is(err, errCommand) {
			t.Errorf("%T: got %v, want %v", c, err, errCommand)
		}
	}
}

func TestDecodeRefuses(t *testing.T) {
	long := strings.Repeat("x", MaxName+1)
	encoded := func(c Command) []byte { return AppendEntry(nil, Entry{Proposals: []Proposal{{Command: c}}}) }
	many := make([]string, MaxLocks+1)
	for i := range many {
		many[i] = fmt.Sprint(i)
	}
	tick := encoded(Tick{})
	patched := func(i int, v byte) []byte {
		b := bytes.Clone(tick)
		b[i] = v
		return b
	}
	for _, tc := range []struct {
		name string
		b    []byte
		want error
		text string
	}{
		{"empty", nil, wire.ErrCorrupt, "the data ends too early"},
		{"version 0", patched(0, 0), wire.ErrCorrupt, "version 0"},
		{"later version", patched(0, 3), wire.ErrNewer, "upgrade this node"},
		{"later version of a proposal", patched(3, 2), wire.ErrNewer, "upgrade this node"},
		{"later kind", patched(4, 31), wire.ErrNewer, "command kind 31 is not known here"},
		{"unknown kind above the order commands", patched(4, 40), wire.ErrNewer, "upgrade this node"},
		{"later format", encoded(UseFormat{Format: LatestFormat + 1}), wire.ErrNewer, "upgrade this node"},
		{"format 1", encoded(UseFormat{Format: 1}), wire.ErrCorrupt, "format 1"},
		{"token without an id", patched(4, kindRevokeToken), wire.ErrCorrupt, "a number is not encoded correctly"},
		{"kind 0", patched(4, 0), wire.ErrCorrupt, "command kind 0"},
		{"no command", encoded(nil), wire.ErrCorrupt, "command kind 0"},
		{"cut short", tick[:len(tick)-1], wire.ErrCorrupt, "the data ends too early"},
		{"extra byte at the end", append(bytes.Clone(tick), 0), wire.ErrCorrupt, "1 extra bytes at the end"},
		{"too large", make([]byte, MaxEntry+1), wire.ErrCorrupt, "bytes long"},
		{"too many proposals", []byte{1, 0, 0xff, 0xff, 0x03}, wire.ErrCorrupt, "proposals: 65535 is more than the limit of 4096"},
		{"count larger than the data", []byte{1, 0, 0x80, 0x10, 1, 7}, wire.ErrCorrupt, "proposals: the data ends too early"},
		{"number in too many bytes", []byte{1, 0x80, 0x00, 0}, wire.ErrCorrupt, "a number is not encoded correctly"},
		{"number too large", append([]byte{1}, bytes.Repeat([]byte{0xff}, 11)...), wire.ErrCorrupt, "a number is not encoded correctly"},
		{"long name", encoded(Acquire{Locks: []string{long}}), wire.ErrCorrupt, "lock name"},
		{"empty name", encoded(Acquire{Locks: []string{""}}), wire.ErrCorrupt, ""},
		{"name with a blank", encoded(Acquire{Locks: []string{"a b"}}), wire.ErrCorrupt, "white space"},
		{"name with a tab", encoded(Release{Locks: []string{"a\tb"}}), wire.ErrCorrupt, "white space"},
		{"name with DEL", encoded(Break{Locks: []string{"a\x7f"}}), wire.ErrCorrupt, "control"},
		{"name given twice", encoded(Acquire{Locks: []string{"a", "b", "a"}}), wire.ErrCorrupt, "named twice"},
		{"too many names", encoded(Acquire{Locks: many}), wire.ErrCorrupt, "locks: 65 is more than the limit of 64"},
		{"long owner", encoded(Acquire{Owner: long}), wire.ErrCorrupt, "owner"},
		{"owner of two lines", encoded(Renew{Owner: "a\nb"}), wire.ErrCorrupt, "control"},
		{"long host", encoded(Acquire{Process: Process{Host: long[:MaxHost+1]}}), wire.ErrCorrupt, "host name"},
		{"negative process id", encoded(Acquire{Process: Process{PID: -1}}), wire.ErrCorrupt, "process id"},
		{"unknown choice", encoded(Acquire{Choice: 2}), wire.ErrCorrupt, "choice"},
		{"unknown mode", encoded(Acquire{Mode: 3}), wire.ErrCorrupt, "mode"},
		{"unknown kind below the order commands", patched(4, 31), wire.ErrNewer, "command kind 31 is not known here"},
		{"long spec", encoded(OrderOpen{Spec: make([]byte, MaxOrderSpec+1)}), wire.ErrCorrupt, "spec"},
		{"many nodes", encoded(OrderOpen{Nodes: make([]string, MaxOrderNodes+1)}), wire.ErrCorrupt, "nodes"},
		{"long report", encoded(OrderReport{Text: long + long}), wire.ErrCorrupt, "report"},
		{"long id", encoded(RemoveServer{ID: long}), wire.ErrCorrupt, "server's id"},
		{"address of two lines", encoded(RemoveServer{ID: "a", Addr: "h\n:1"}), wire.ErrCorrupt, "control"},
		{"long context", encoded(Suspend{Context: strings.Repeat("x", MaxContext+1)}), wire.ErrCorrupt, "context"},
		{"context of two lines", encoded(Suspend{Context: "a\nb"}), wire.ErrCorrupt, "control"},
		{"long context id", encoded(Suspend{ContextID: strings.Repeat("x", MaxContextID+1)}), wire.ErrCorrupt, "context id"},
		{"long context id to resume", encoded(Resume{ContextID: strings.Repeat("x", MaxContextID+1)}), wire.ErrCorrupt, "context id"},
		{"priority", encoded(Acquire{Extras: Extras{Priority: MaxPriority + 1}}), wire.ErrCorrupt, "priority"},
		{"negative priority", encoded(Acquire{Extras: Extras{Priority: -MaxPriority - 1}}), wire.ErrCorrupt, "priority"},
		{"many inherited holds", encoded(Acquire{Extras: Extras{Inside: make([]Outer, MaxInside+1)}}), wire.ErrCorrupt, "inherited holds"},
		{"exit status", encoded(Release{Exit: maxExit + 1}), wire.ErrCorrupt, "exit status"},
		{"long notice", encoded(Acquire{Extras: Extras{Notice: MaxNotice + 1}}), wire.ErrCorrupt, "notice"},
		{"long list of processes", encoded(KeptBy{Text: long}), wire.ErrCorrupt, "list of processes"},
		{"Unix time 0", []byte{2, 0, 0, 0}, wire.ErrCorrupt, "Unix time"},
		{"too many renewals", encoded(RenewHolds{make([]Renewal, MaxRenewals+1)}), wire.ErrCorrupt, "renewals: 1025"},
		{"too many fences", encoded(ProcessGone{Fences: make([]Fence, MaxNamed+1)}), wire.ErrCorrupt, "list: 4097"},
	} {
		t.Run(tc.name, func(t *testing.T) {
			_, err := DecodeEntry(tc.b)
			if !errors.Is(err, tc.want) || !strings.Contains(fmt.Sprint(err), tc.text) {
				t.Errorf("got %v, want %v with %q", err, tc.want, tc.text)
			}
		})
	}
	flags := encoded(Acquire{Owner: "o", Locks: []string{"l"}})
	flags[len(flags)-7] = 8 // the flags are followed by limit, lease and four fields of the process
	id := encoded(Release{})
	id[len(id)-3] = 5
	zeroID := encoded(Release{ID: RequestID{1}})
	zeroID[len(zeroID)-18] = 0
	for name, b := range map[string][]byte{"flags": flags, "id length": id, "zero id": zeroID} {
		if _, err := DecodeEntry(b); !errors.Is(err, wire.ErrCorrupt) {
			t.Errorf("%s: got %v, want %v", name, err, wire.ErrCorrupt)
		}
	}
}

func TestDecodeOutcomeRefuses(t *testing.T) {
	names := func(n, size int) (list []string) {
		for range n {
			list = append(list, strings.Repeat("x", size))
		}
		return list
	}
	for name, r := range map[string]Result{
		"code":           {Code: Cancelled + 1},
		"too many names": {Locks: names(MaxResultNames+1, 1)},
		"too much text":  {Broken: names(100, 1000)},
		"checks":         {Checks: make([]Check, MaxLocks+1)},
		"reason":         {Reason: strings.Repeat("x", maxDecodedReason+1)},
		"place":          {Place: -1},
	} {
		if v, _, err := DecodeResult(AppendResult(nil, r)); !errors.Is(err, wire.ErrCorrupt) {
			t.Errorf("%s: got %+v, %v; want %v", name, v, err, wire.ErrCorrupt)
		}
	}
	for name, e := range map[string]Event{
		"kind 0": {},
		"mode":   {Kind: EventGranted, Mode: 9},
		"cause":  {Kind: EventGranted, Cause: LastCause + 1},
		"by":     {Kind: EventGranted, By: "a\nb"},
	} {
		if v, _, err := DecodeEvent(AppendEvent(nil, e)); !errors.Is(err, wire.ErrCorrupt) {
			t.Errorf("%s: got %+v, %v; want %v", name, v, err, wire.ErrCorrupt)
		}
	}
	if _, _, err := DecodeEvent(AppendEvent(nil, Event{Kind: EventDeadlock + 1})); !errors.Is(err, wire.ErrNewer) {
		t.Errorf("later event kind: got %v, want %v", err, wire.ErrNewer)
	}
	if _, _, err := DecodeResult([]byte{2, 0}); !errors.Is(err, wire.ErrNewer) {
		t.Errorf("later result version: got %v, want %v", err, wire.ErrNewer)
	}
	if _, _, err := DecodeProposal([]byte{1}); !errors.Is(err, wire.ErrCorrupt) {
		t.Errorf("half a proposal: got %v, want %v", err, wire.ErrCorrupt)
	}
}
