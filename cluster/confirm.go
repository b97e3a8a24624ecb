package cluster

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/health"
	"github.com/lockerd/lockerd/cluster/internal/peerwire"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
)

const (
	// confirmTime is long enough for a voter that gets no entries to count as behind.
	confirmTime = health.MaxLag + 3*noteGrowthEvery

	// testEntryEvery bounds the writes that checks cause, because any client may ask for one.
	testEntryEvery = 250 * time.Millisecond
)

// ConfirmedReport is like [Node.Report], but first waits until each connected voter has confirmed a new log entry,
// or counts as behind. Report alone cannot see a fault of the last seconds, or one in an idle cluster.
func (n webNode) ConfirmedReport(ctx context.Context) (api.Status, error) {
	doubt := n.router.confirmVoters(ctx)
	s, err := n.Report(ctx, false)
	warns := slices.ContainsFunc(s.Problems, func(p api.Problem) bool { return p.Severity != api.Notice })
	if doubt != nil && !warns {
		s.Problems = slices.Insert(s.Problems, 0, api.Problem{
			Check: "server", Severity: api.Warning,
			Text: "it is not known whether all voters get the log: " + doubt.Error(),
			Do:   "ask again; if this lasts, run lockctl status on the leader's host",
		})
	}
	return s, err
}

// confirmVoters runs awaitVoters on the leader. It waits for no election.
func (rt *router) confirmVoters(ctx context.Context) error {
	if lead := rt.leading.Load(); lead != nil {
		return lead.awaitVoters(ctx)
	}
	l := rt.leaderLink()
	if l == nil {
		return ErrNoLeader
	}
	ctx, cancel := context.WithTimeout(ctx, confirmTime+leaderReportWait)
	defer cancel()
	reply, err := decoded[adminReply](l.ask(ctx, peerwire.AskConfirm, nil))
	switch {
	case errors.As(err, new(remoteError)):
		return nil // a leader of an older release measures no lag
	case err != nil:
		return err
	}
	return reply.err()
}

// answerConfirm ignores the time limit of the question, which may be shorter than confirmTime.
func (srv *server) answerConfirm(context.Context, nothing) (reply adminReply, _ error) {
	err := errNotLeading
	if lead := srv.router.leading.Load(); lead != nil {
		err = lead.awaitVoters(srv.life.ctx)
	}
	if err != nil {
		reply.Failed = err.Error()
	}
	return reply, nil
}

// awaitVoters waits until each other voter has confirmed a new entry, or no longer counts.
func (lead *leaderTerm) awaitVoters(ctx context.Context) error {
	ctx, cancel := context.WithTimeoutCause(ctx, confirmTime, errors.New("a new entry was not confirmed in time"))
	defer cancel()
	srv, wanted := lead.server, lead.raft.LastIndex()+1
	isUndecided := func(s raft.Server) bool {
		id := string(s.ID)
		counts := s.Suffrage == raft.Voter && srv.router.isConnected(id) && !lead.lagOf(s.ID).Behind
		return counts && id != lead.self.id && srv.trans.Progress(s.ID, lead.term).Matched < wanted
	}
	// The next leader counts only the servers that have its own first entry.
	for srv.router.leading.Load() == lead && slices.ContainsFunc(srv.raftServers(), isUndecided) {
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		lead.extendLog(wanted)
		_ = ctxtime.Sleep(ctx, catchUpPoll)
	}
	return nil
}

// extendLog proposes an entry without effect if the log ends before an index, unless it has just done so.
func (lead *leaderTerm) extendLog(index uint64) {
	last := lead.extended.Load()
	isRecent := last != nil && time.Since(*last) < testEntryEvery
	if isRecent || lead.raft.LastIndex() >= index {
		return
	}
	isFirst := lead.extended.CompareAndSwap(last, new(time.Now()))
	if isFirst {
		lead.enqueue(fsm.Proposal{Command: fsm.Tick{}}, func(fsm.Result, error) {})
	}
}
