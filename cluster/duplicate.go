package cluster

import (
	"context"
	"fmt"
	"net"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/access"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
)

// addressCheckEvery is how often a single server asks who answers at its advertised address.
const addressCheckEvery = 30 * time.Second

// watchAddress finds out whether this host has a copy of a single server's configuration. Such a server joins
// nobody, so gossip would never show the two clusters to each other. Only the answer of another server counts,
// because a host behind NAT may not reach its own address.
//
// A server that has never granted a lock stops. Any other server may have jobs, so it only warns.
func (srv *server) watchAddress() {
	if srv.cfg.Advertise == "" || len(srv.cfg.Join) > 0 {
		return
	}
	dial := func(ctx context.Context, addr string) (net.Conn, error) {
		return srv.cfg.dialPeer(ctx, addr, headerProof)
	}
	for ctx := srv.life.Context(); ctx.Err() == nil; _ = ctxtime.Sleep(ctx, addressCheckEvery) {
		id, err := access.ServerAt(ctx, dial, srv.self.addr)
		if err != nil {
			continue
		}
		taken := id != srv.self.id
		srv.addressTaken.Store(taken)
		if taken && srv.isUnused(ctx) {
			srv.life.Leave(duplicateError{srv.self.addr, srv.cfg.DataDir})
			return
		}
	}
}

// isUnused reports whether the cluster is known to have granted no lock.
func (srv *server) isUnused(ctx context.Context) (unused bool) {
	ctx, cancel := context.WithTimeout(ctx, addressCheckEvery)
	defer cancel()
	_, err := srv.CatchUp(ctx)
	if err != nil {
		return false
	}
	srv.replica.View(func(m *fsm.Machine) {
		c := m.Counts()
		unused = c.Holds == 0 && uint64(c.Fence) <= c.Floor
	})
	return unused
}

// duplicateError counts as [ErrRemoved], because a restart would not help.
type duplicateError struct{ addr, dataDir string }

func (duplicateError) Unwrap() error { return ErrRemoved }

func (e duplicateError) Error() string {
	return fmt.Sprintf("another server answers at this server's address %s, so this host would form a second cluster: "+
		"to add servers, empty %s here, and use lockctl init --key-file with the names of all servers; otherwise correct --advertise", e.addr, e.dataDir)
}
