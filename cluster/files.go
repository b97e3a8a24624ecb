package cluster

import (
	"cmp"
	"errors"
	"syscall"

	"github.com/lockerd/lockerd/cluster/internal/datadir"
	"github.com/lockerd/lockerd/cluster/internal/raftstore"
)

// checkFiles notices that the files in the data directory were deleted or replaced. The server goes on,
// because its memory may have the last copy of the table.
func (srv *server) checkFiles() {
	if srv.stores == nil {
		return
	}
	err := cmp.Or(datadir.CheckIdentity(srv.cfg.DataDir, srv.self.id, srv.self.clusterID()), raftstore.CheckFiles(srv.stores))
	wasIntact := srv.lostFiles.Load() == nil
	switch {
	case errors.Is(err, syscall.EMFILE), errors.Is(err, syscall.ENFILE), errors.Is(err, syscall.ENOMEM):
		// These errors say nothing about the files.
	case err != nil:
		srv.lostFiles.Store(&err)
		if wasIntact {
			srv.log.Error("files of this server were deleted or replaced: run lockctl snapshot save before you stop any server", "error", err)
		}
	case !wasIntact:
		srv.lostFiles.Store(nil)
		srv.log.Info("the files of this server are in place again", "path", srv.cfg.DataDir)
	}
}
