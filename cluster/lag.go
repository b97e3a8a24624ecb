package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/propose"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
)

// A server counts only if it has confirmed the entries of the leader's log: see health.Growth. The measure is
// the end of that log, and not the commit index, which stands still if no follower gets entries.

const (
	noteGrowthEvery = time.Second

	// firstAnswersTime is how long after an election a status waits for the servers beyond the majority.
	firstAnswersTime = time.Second

	// catchUpTime is how long an operator's command waits for servers that lack entries. When a server
	// returns, Raft may pause for 10.24 s before it sends any: see maxFailureScale in its replication.go.
	catchUpTime = 11 * time.Second

	catchUpPoll = 5 * time.Millisecond
)

func (lead *leaderTerm) noteGrowth(ctx context.Context) {
	for ; ctx.Err() == nil; _ = ctxtime.Sleep(ctx, noteGrowthEvery) {
		lead.growth.Note(lead.raft.LastIndex(), time.Now())
	}
}

// lagOf measures a server of Raft's configuration.
func (lead *leaderTerm) lagOf(id raft.ServerID) api.Lag {
	if string(id) == lead.self.id {
		return api.Lag{}
	}
	last, p := lead.raft.LastIndex(), lead.server.trans.Progress(id, lead.term)
	age, behind := lead.growth.Lag(p.Matched, time.Now())
	lag := api.Lag{MS: age.Milliseconds(), Snapshot: p.Snapshot, Behind: behind && lead.server.router.isConnected(string(id))}
	if p.Answered {
		lag.Entries = last - min(p.Last, last)
	}
	return lag
}

// hasWritten reports whether a server has the leader's log on its disk up to an index. The leader sends an entry before
// it writes that entry, so the answers of the others say nothing about its own disk. Raft raises its last index after the write.
func (lead *leaderTerm) hasWritten(id raft.ServerID, index uint64) bool {
	if string(id) == lead.self.id {
		return lead.raft.LastIndex() >= index
	}
	return lead.server.trans.Progress(id, lead.term).Matched >= index
}

// addLags completes the leader's list of servers.
func (lead *leaderTerm) addLags(ctx context.Context, list []api.ServerStatus) {
	ctx, cancel := context.WithDeadline(ctx, lead.began.Add(firstAnswersTime))
	defer cancel()
	for _, s := range lead.server.raftServers() {
		for lead.lagOf(s.ID).Behind && ctx.Err() == nil {
			_ = ctxtime.Sleep(ctx, catchUpPoll)
		}
		i := slices.IndexFunc(list, func(v api.ServerStatus) bool { return v.ID == string(s.ID) })
		if i >= 0 {
			list[i].Lag = new(lead.lagOf(s.ID))
		}
	}
}

// A guard says why an operator's command must not run with these servers, or returns nil.
type guard func(map[raft.ServerID]logState) error

// passGuard writes a log entry, and waits until the leader has written it, and the servers that have it satisfy check.
// Without a new entry, an idle cluster would prove nothing. passGuard returns the result of the last check.
func (lead *leaderTerm) passGuard(ctx context.Context, check guard) error {
	states := lead.server.survey(ctx, lead.server.raftServers())
	err := check(states)
	if err != nil {
		return err // no wait would help
	}
	ctx, cancel := context.WithTimeout(ctx, catchUpTime)
	defer cancel()
	wanted := lead.raft.LastIndex() + 1
	for {
		if lead.server.router.leading.Load() != lead {
			return propose.ErrNotLeading
		}
		for id, state := range states {
			state.behind = !lead.hasWritten(id, wanted)
			states[id] = state
		}
		err = check(states)
		if !lead.hasWritten(raft.ServerID(lead.self.id), wanted) {
			err = Refusal(fmt.Sprintf("the leader %s has not written a test entry to its log: check its disk, and see lockctl status --check", lead.cfg.Name))
		}
		if err == nil || ctx.Err() != nil {
			return err
		}
		lead.extendLog(wanted)
		_ = ctxtime.Sleep(ctx, catchUpPoll)
	}
}

// guardReply is the answer to a command for which passGuard has returned err.
func guardReply(err error) adminReply {
	if errors.Is(err, propose.ErrNotLeading) {
		return adminReply{AskNext: err.Error()}
	}
	return adminReply{Refused: err.Error()}
}
