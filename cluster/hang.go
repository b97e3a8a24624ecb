package cluster

import (
	"context"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/raftstore"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
)

// A server whose disk hangs acts as if it were cut off from the other servers. Its transport passes no
// request of Raft, its term as leader ends, it knows no leader, and the leader passes its waiters over.
// Raft itself cannot be asked to step down, because its main loop waits for the disk.

// watchHangs notices when the disk hangs. It makes no call that could wait for that disk.
func (srv *server) watchHangs() {
	for was := false; srv.life.Context().Err() == nil; _ = ctxtime.Sleep(srv.life.Context(), raftstore.CheckEvery) {
		hung := srv.disk.Hung()
		switch {
		case hung && !was:
			srv.log.Error("a write to the log hangs: this server neither leads nor votes until its disk answers", "for", raftstore.HangTime, "path", srv.cfg.DataDir)
		case was && !hung:
			srv.log.Info("the disk answers again", "path", srv.cfg.DataDir)
		}
		was = hung
	}
}

func (srv *server) diskHangs() bool { return srv.disk != nil && srv.disk.Working().Err() != nil }

// serveUntilHang calls serveTerm, and ends the term early if the disk hangs. ctx ends with Raft's term.
//
// Raft may still lead when the disk returns, for example on a single server. The server then starts an
// election, because agents fetch the events that they have missed only in a new term.
func (srv *server) serveUntilHang(ctx context.Context) {
	term, end := context.WithCancel(ctx)
	defer end()
	defer context.AfterFunc(srv.disk.Working(), end)()
	srv.serveTerm(term)
	for ; term.Err() != nil && ctx.Err() == nil; _ = ctxtime.Sleep(ctx, time.Second) {
		if srv.diskHangs() {
			continue
		}
		err := srv.raft.VerifyLeader().Error()
		if err == nil {
			srv.campaign()
		}
	}
}
