package raftnet

import (
	"sync"

	"github.com/hashicorp/raft"
)

// Progress is what a leader has learned in its term about the log of another server. hashicorp/raft keeps
// its own match index private.
type Progress struct {
	Matched  uint64 // the server has confirmed that it stores the leader's log up to this index
	Last     uint64 // the end of the server's log, by its latest answer
	Answered bool   // Last is known
	Snapshot bool   // a snapshot is on its way to the server
}

// followers has the Progress of each server in the latest term.
type followers struct {
	mu   sync.Mutex
	term uint64
	byID map[raft.ServerID]Progress
}

// Progress returns what a server has answered to this leader in a term.
func (t *Transport) Progress(id raft.ServerID, term uint64) Progress {
	f := &t.followers
	f.mu.Lock()
	defer f.mu.Unlock()
	if term != f.term {
		return Progress{}
	}
	return f.byID[id]
}

func (f *followers) update(id raft.ServerID, term uint64, change func(Progress) Progress) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if term > f.term || f.byID == nil {
		f.term, f.byID = term, make(map[raft.ServerID]Progress)
	}
	if term == f.term {
		f.byID[id] = change(f.byID[id])
	}
}

func (f *followers) noteAppend(id raft.ServerID, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) {
	end := req.PrevLogEntry + uint64(len(req.Entries))
	if end == 0 {
		return // a heartbeat says nothing about the log
	}
	f.update(id, req.Term, func(p Progress) Progress {
		if resp.Success {
			return matchedUpTo(max(p.Matched, end))
		}
		return Progress{Matched: min(p.Matched, resp.LastLog), Last: resp.LastLog, Answered: true}
	})
}

func (f *followers) beginSnapshot(id raft.ServerID, req *raft.InstallSnapshotRequest) {
	f.update(id, req.Term, func(p Progress) Progress {
		p.Snapshot = true
		return p
	})
}

func (f *followers) endSnapshot(id raft.ServerID, req *raft.InstallSnapshotRequest, installed bool) {
	f.update(id, req.Term, func(p Progress) Progress {
		if installed {
			return matchedUpTo(req.LastLogIndex)
		}
		p.Snapshot = false
		return p
	})
}

func matchedUpTo(index uint64) Progress { return Progress{Matched: index, Last: index, Answered: true} }
