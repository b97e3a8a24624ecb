package cluster

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/lockerd/lockerd/fsm"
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
	fences := make([]fsm.Fence, fsm.MaxNamed)
	tickets := make([]fsm.Ticket, fsm.MaxNamed)
	incarnations := make([]fsm.Incarnation, fsm.MaxNamed)
	for i := range fences {
		fences[i], tickets[i], incarnations[i] = ^fsm.Fence(0), ^fsm.Ticket(0), ^fsm.Incarnation(0)
	}
	mixes := map[string][]fsm.Command{
		"small":   {fsm.Tick{}},
		"usual":   {fsm.Acquire{Owner: "amy", Locks: []string{"a"}}, fsm.Release{Owner: "amy", Locks: []string{"a"}}},
		"largest": {fsm.Acquire{Owner: strings.Repeat("o", fsm.MaxOwner), Locks: names(fsm.MaxLocks, fsm.MaxName), Process: fsm.Process{Host: strings.Repeat("h", fsm.MaxHost), PID: 1, Boot: strings.Repeat("b", fsm.MaxHost)}}},
		"deaths":  {fsm.ProcessGone{Process: fsm.Process{Host: strings.Repeat("h", fsm.MaxHost), PID: 1}, Fences: fences, Tickets: tickets}},
		"suspensions": {
			fsm.Suspend{Fence: 1, By: strings.Repeat("o", fsm.MaxOwner), Context: strings.Repeat("c", fsm.MaxContext), ContextID: strings.Repeat("i", 32)},
			fsm.Resume{Fence: 1, By: "amy", Owner: strings.Repeat("o", fsm.MaxOwner)},
		},
		"connections": {fsm.NodesAway{Nodes: incarnations}, fsm.NodesBack{Nodes: incarnations}},
		"mixed": {
			fsm.Tick{},
			fsm.Release{Owner: "amy", Locks: names(fsm.MaxLocks, fsm.MaxName)},
			fsm.Withdraw{Ask: fsm.Ask{Node: 1, Seq: 3}},
			fsm.Break{By: strings.Repeat("o", fsm.MaxOwner), Locks: names(9, 999)},
			fsm.NodeJoin{Name: "n", Nonce: [16]byte{1}},
		},
	}
	for name, mix := range mixes {
		t.Run(name, func(t *testing.T) {
			lead := newProposer(nil, 1, 0)
			all := 10_000
			if name != "small" && name != "usual" {
				all = 300
			}
			numbered := func(seq uint64) fsm.Proposal {
				return fsm.Proposal{Ask: fsm.Ask{Node: ^fsm.Incarnation(0), Seq: seq}, Floor: ^uint64(0), Command: mix[int(seq-1)%len(mix)]}
			}
			for i := range all {
				lead.enqueue(numbered(uint64(i+1)), func(fsm.Result, error) {})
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
				e, err := fsm.DecodeEntry(b)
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
				if next <= uint64(all) && len(batch) < maxBatch && size+len(fsm.AppendProposal(nil, numbered(next))) <= maxEntry-entryHead {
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
	lead := newProposer(nil, 1, 0)
	answers := make(chan error, 2)
	done := func(_ fsm.Result, err error) { answers <- err }
	lead.enqueue(fsm.Proposal{Command: fsm.Tick{}}, done)
	lead.close()
	lead.enqueue(fsm.Proposal{Command: fsm.Tick{}}, done)
	for range 2 {
		if err := <-answers; !errors.Is(err, errNotLeading) {
			t.Errorf("got %v, want %v", err, errNotLeading)
		}
	}
}

// A release that passed the mark could give its lock to a waiter of the disconnected node.
func TestReleasePassesABacklogButNoDisconnection(t *testing.T) {
	lead := newProposer(nil, 1, 0)
	hangUp := fsm.HangUp{Ask: fsm.Ask{Node: 1, Seq: 1}, Grace: 1000} // the renewal must still undo it

	for range 2 { // the second round shows that the mark is forgotten
		var order []int
		for range maxBatch {
			lead.enqueue(fsm.Proposal{Command: fsm.Tick{}}, func(fsm.Result, error) {})
		}
		for i, c := range []fsm.Command{fsm.Tick{}, fsm.Release{Fence: 1}, fsm.NodesAway{Nodes: []fsm.Incarnation{1}}, fsm.Release{Fence: 2}, hangUp, fsm.Renew{Owner: "amy", Fence: 3}} {
			lead.enqueue(fsm.Proposal{Command: c}, func(fsm.Result, error) { order = append(order, i) })
		}
		for lead.queue.Len() > 0 {
			for _, p := range lead.take(nil) {
				p.done(fsm.Result{}, nil)
			}
		}
		if want := []int{1, 4, 5, 0, 2, 3}; !slices.Equal(order, want) {
			t.Errorf("got the order %v, want %v", order, want)
		}
	}
}
