package main

import (
	"context"
	"maps"
	"net"
	"slices"
	"time"

	"github.com/lockerd/lockerd/cluster"
	"github.com/lockerd/lockerd/internal/settings/local"
)

// checkLocal checks the options that are given together with --local. It refuses those that a
// local server would ignore.
func (o *options) checkLocal() error {
	for _, name := range slices.Sorted(maps.Keys(o.set)) {
		if name != "local" && name != "idle-exit" && name != "debug" {
			return usagef("--local chooses all its settings itself: leave out --%s", name)
		}
	}
	if o.idleExit <= 0 {
		return usagef("--idle-exit %v: wants a time above 0", o.idleExit)
	}
	return nil
}

// becomeLocal makes this process the user's local server, and sets the options for that.
func (o *options) becomeLocal(ctx context.Context) (err error) {
	if o.server, err = local.Claim(ctx); err != nil {
		return err
	}
	o.name, o.dataDir, o.gossip = "local", o.server.Data, off
	return nil
}

func (o *options) localListeners() listeners {
	return listeners{client: o.server.Client, peer: o.server.Peer, admin: newAdminPort(o.server.Admin)}
}

func (o *options) dialPeerSocket(ctx context.Context, _ string) (net.Conn, error) {
	return new(net.Dialer).DialContext(ctx, "unix", o.server.Peer.Addr().String())
}

// idleWatch decides when the local server ends. The server is idle while it has no holds and no
// waiters, and applies no log entries.
type idleWatch struct {
	applied uint64    // the index of the last applied log entry
	since   time.Time // when the server was last seen in use
}

// reasonToEnd returns why the local server should end now, or "".
func (w *idleWatch) reasonToEnd(o *options, node *cluster.Node) string {
	if err := o.server.StayReachable(); err != nil {
		return err.Error()
	}
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	s, err := node.Report(ctx, false)
	if err != nil || s.Applied != w.applied || s.Counts.Holds+s.Counts.Waits > 0 || w.since.IsZero() {
		w.applied, w.since = s.Applied, time.Now()
	}
	if time.Since(w.since) >= o.idleExit {
		return "it has been idle for " + o.idleExit.String()
	}
	return ""
}
