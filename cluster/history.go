package cluster

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/history"
	"github.com/lockerd/lockerd/cluster/internal/peerwire"
	"github.com/lockerd/lockerd/cluster/internal/view"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
)

// This file connects package history to the node. The history has a record of each ended hold, and the list of jobs
// is an index of those records.

const (
	// noteWait is how long an administrator's command waits for its record. The node keeps sending the
	// record after that.
	noteWait = 2 * time.Second

	// maxServiceLocks limits the locks whose running jobs a reading of the metrics counts.
	maxServiceLocks = 1000
)

func newHistory(cfg *Config) *history.Store {
	c := history.Config{Age: cmp.Or(cfg.HistoryAge, 30*24*time.Hour), Bytes: cmp.Or(cfg.HistoryBytes, 1<<30), Log: cfg.Logger}
	if cfg.Stores == nil && c.Age > 0 && c.Bytes > 0 {
		c.Dir = filepath.Join(cfg.DataDir, "history")
	}
	// The log must be able to grow until its next snapshot, and to write that, before space counts as tight.
	reserve := 2 * (min(cfg.MinFreeBytes, math.MaxInt64/4) + min(int64(cfg.SnapshotBytes), math.MaxInt64/4))
	c.Room = func() int64 {
		var s unix.Statfs_t
		if unix.Statfs(c.Dir, &s) != nil && unix.Statfs(cfg.DataDir, &s) != nil {
			return 0
		}
		return int64(s.Bavail)*s.Bsize - reserve
	}
	return history.New(c)
}

// History is a [history.Source].
func (n *Node) History(ctx context.Context, q history.Query) (history.Page, error) {
	if n.server != nil {
		return n.server.ReadHistory(ctx, q)
	}
	return peerwire.Decoded[history.Page](n.askHistorian(ctx, peerwire.AskHistory, peerwire.MustJSON(q)))
}

// askHistorian asks a server. Without a leader, any server will do.
func (n *Node) askHistorian(ctx context.Context, method byte, question []byte) ([]byte, error) {
	if n.router.leaderLink() == nil {
		for _, l := range n.router.allLinks() {
			if l.Up() {
				return l.Ask(ctx, method, question)
			}
		}
	}
	return n.router.askServer(ctx, method, question)
}

// fetchHistory copies the parts of the history that this server lacks, until the node stops. It asks ever more rarely
// for the parts that no server has sent.
func (srv *server) fetchHistory() {
	const least, most = 500 * time.Millisecond, 2 * time.Minute
	if srv.cfg.Stores != nil { // such a server has no history
		return
	}
	for pause := least; ctxtime.Sleep(srv.life.Context(), pause) == nil; {
		pause = min(2*pause, most)
		if !srv.HistoryReader().Fetch(srv.life.Context()) {
			pause = least
		}
	}
}

// Note adds an administrator's action to the history.
func (n *Node) Note(note schema.Note) {
	ctx, cancel := context.WithTimeoutCause(n.life.Context(), noteWait, fmt.Errorf("no answer within %v", noteWait))
	defer cancel()
	if _, err := n.Submit(ctx, note.Shortened()); err != nil {
		n.log.Info("the history may lack an action", "action", note.Action, "error", err)
	}
}

// Runs returns the input for the metrics of jobs, or nil on an agent.
func (n *Node) Runs() *history.Runs {
	if n.server == nil {
		return nil
	}
	r := new(history.Runs)
	r.Waits, r.Holds = n.server.history.Durations()
	n.server.replica.View(func(m *fsm.View) { r.Schedules = m.Schedules() })
	r.Pools = history.StoredPools(n.server.replica.Exclusive)
	r.Services, r.MoreServices = view.ServiceCounts(n.server.replica.View, n.server.replica.Now(), maxServiceLocks)
	r.Trouble, _ = n.server.HistoryReader().Jobs(n.life.Context(), history.JobQuery{Prefix: true, Failed: true, Trouble: true}) // such a query cannot fail
	return r
}

func (srv *server) OtherHistories() (list []history.Source) {
	for _, l := range srv.router.allLinks() {
		list = append(list, func(ctx context.Context, q history.Query) (history.Page, error) {
			return peerwire.Decoded[history.Page](l.Ask(ctx, peerwire.AskRecords, peerwire.MustJSON(q)))
		})
	}
	return list
}

// Jobs is a [history.JobSource].
func (n *Node) Jobs(ctx context.Context, q history.JobQuery) (api.Jobs, error) {
	if n.server != nil {
		return n.server.ListJobs(ctx, q)
	}
	return peerwire.Decoded[api.Jobs](n.askHistorian(ctx, peerwire.AskJobs, peerwire.MustJSON(q)))
}

// indexJobs keeps the list of jobs up to date, until the node stops.
func (srv *server) indexJobs() {
	if srv.cfg.Stores != nil { // such a server has no history
		return
	}
	for _ = ctxtime.Sleep(srv.life.Context(), history.IndexEvery); srv.life.Context().Err() == nil; _ = ctxtime.Sleep(srv.life.Context(), history.IndexEvery) {
		srv.HistoryReader().UpdateIndex(srv.life.Context())
	}
}

// handOverFailures gives the table the open failures from before schema.FormatResults.
func (lead *leaderTerm) handOverFailures(ctx context.Context) {
	const pause = 200 * time.Millisecond
	for ; ctx.Err() == nil; _ = ctxtime.Sleep(ctx, pause) {
		commands, err := lead.server.HistoryReader().Handover(ctx)
		for i := 0; i < len(commands) && err == nil; i++ {
			_, err = lead.Do(ctx, commands[i])
		}
		if err == nil {
			return
		}
	}
}
