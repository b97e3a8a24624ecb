package raftnet

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

// newVoter returns a follower whose log ends with entry 5 of term 2.
func newVoter(t *testing.T) follower {
	f := newFollower(t)
	close(f.log.goOn)
	if !f.accepts(2, entries(1, 5, 2)...) {
		t.Fatal("the follower has refused its entries")
	}
	return f
}

// A voter skips its own election for a candidate that it supports. If Raft refuses that candidate, the cluster
// has no leader until a timeout.
func TestVoterSupportsOnlyACandidateThatGetsItsVote(t *testing.T) {
	for name, c := range map[string]struct {
		lastIndex, lastTerm uint64
		supports, refuses   bool
	}{
		"the same log":                   {5, 2, true, false},
		"a longer log":                   {6, 2, true, false},
		"a shorter log":                  {4, 2, false, true},
		"a shorter log of a newer term":  {4, 3, true, false},
		"a longer log of an older term":  {9, 1, false, false},
		"a shorter log of an older term": {4, 1, false, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			f := newVoter(t)
			// Without LeadershipTransfer, a follower that knows a leader refuses every candidate.
			req := raft.RequestVoteRequest{RPCHeader: fromLeader, Term: 4, LastLogIndex: c.lastIndex, LastLogTerm: c.lastTerm, LeadershipTransfer: true}
			var e Elections
			e.NoteCandidate(f.Raft, req)
			supports, refuses := e.Supports(req.Term), e.RefusedWithin(time.Second)
			if supports != c.supports || refuses != c.refuses {
				t.Errorf("%s: supports %v and refuses %v, want %v and %v", name, supports, refuses, c.supports, c.refuses)
			}
			var vote raft.RequestVoteResponse
			err := f.leader.RequestVote("follower", "follower", &req, &vote)
			if err != nil || vote.Granted != c.supports {
				t.Errorf("%s: Raft's vote is %v, %v; want %v", name, vote.Granted, err, c.supports)
			}
		})
	}
}

// A voter that forgot its support would stand for election, and depose the winner.
func TestLateRequestOfAnOlderTermKeepsTheSupport(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newVoter(t)
		var e Elections
		for _, term := range []uint64{4, 3} {
			e.NoteCandidate(f.Raft, raft.RequestVoteRequest{Term: term, LastLogIndex: 5, LastLogTerm: 2})
		}
		for term, want := range map[uint64]bool{3: false, 4: true, 5: false} {
			if got := e.Supports(term); got != want {
				t.Errorf("supports a candidate of term %d: %v, want %v", term, got, want)
			}
		}
	})
}
