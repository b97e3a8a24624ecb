package raftnet

import (
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// maxLull is the longest delay of a request without news.
const maxLull = 500 * time.Millisecond

// lulls keeps an idle leader quiet.
//
// Heartbeats carry no commit index, so Raft.replicate sends a request without entries after each CommitTimeout,
// even to a follower that knows everything. Such a request waits here until there is news. That is safe,
// because the network could delay it as well. Heartbeats have their own goroutine, and never wait.
//
// A lull begins when a follower has confirmed that the leader's whole log is committed. It ends before the
// log grows. It also ends when any request to the follower fails: a follower that has restarted needs the
// commit index again, and a heartbeat is the first to find the broken connection.
type lulls struct {
	mu   sync.Mutex
	last uint64                          // the last index that was given to the log
	byID map[raft.ServerID]chan struct{} // closed at the end of the lull
}

// hasNoNews reports whether req only says that the whole log is committed. The caller holds l.mu.
func (l *lulls) hasNoNews(req *raft.AppendEntriesRequest) bool {
	atEnd := l.last != 0 && req.PrevLogEntry == l.last
	return atEnd && len(req.Entries) == 0 && req.LeaderCommitIndex == l.last
}

// await delays req during a lull, until stop is closed at the latest.
func (l *lulls) await(id raft.ServerID, req *raft.AppendEntriesRequest, stop <-chan struct{}) {
	l.mu.Lock()
	ended, found := l.byID[id]
	waits := found && l.hasNoNews(req)
	l.mu.Unlock()
	if !waits {
		return
	}
	select {
	case <-ended:
	case <-stop:
	case <-time.After(maxLull):
	}
}

// note takes the outcome of a request.
func (l *lulls) note(id raft.ServerID, req *raft.AppendEntriesRequest, success bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	ended, found := l.byID[id]
	switch {
	case found && !success:
		close(ended)
		delete(l.byID, id)
	case !found && success && l.hasNoNews(req):
		l.byID[id] = make(chan struct{})
	}
}

// endAll is called before the log grows to the index last.
// Each leader begins its term with an entry, so no lull lasts into a later term.
func (l *lulls) endAll(last uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.last = last
	for _, ended := range l.byID {
		close(ended)
	}
	clear(l.byID)
}
