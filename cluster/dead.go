package cluster

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/lockerd/lockerd/cluster/internal/gossip"
	"github.com/lockerd/lockerd/cluster/internal/liveness"
	"github.com/lockerd/lockerd/cluster/internal/peerwire"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/rules/ctxtime"
	"github.com/lockerd/lockerd/internal/rules/ident"
	"github.com/lockerd/lockerd/pidprobe"
)

// Dead handles a client's report that a process has ended. If the process ran on this host, this node
// checks the report. If gossip knows no live node on the process's host, Dead believes the report,
// like the server of IPC::Locker. A hold then still stays if its ties show that a child may live, or
// if it has pending writes.
//
// Otherwise a node on that host has to check the report: the one whose name sorts first. If that node
// is a server, Dead forwards the report to it. An agent cannot be asked, so Dead returns an error;
// the agent reports the death by itself.
func (n *Node) Dead(ctx context.Context, p schema.Process) error {
	own := ident.SameHost(n.self.host, p.Host) || p.Host == n.cfg.Host && p.Host != ""
	if own {
		if pidprobe.Check(liveness.Probed(p)) != pidprobe.Dead {
			return nil
		}
	} else {
		for _, m := range n.roster.all() {
			if m.ID != n.self.id && ident.SameHost(m.Host, p.Host) {
				return n.router.forwardDeath(ctx, m, p)
			}
		}
	}
	if n.server == nil {
		_, err := n.router.askServer(ctx, peerwire.AskDead, peerwire.MustJSON(p))
		return err
	}
	watched := own && n.liveness.Watching()
	var list []liveness.Hold
	err := n.server.View(ctx, func(m *fsm.View) {
		holds, waits := m.ByProcess(p.Host, p.PID)
		for _, h := range holds {
			hasFile := ident.LockedFileOf(h.Owner) != ident.LockedFile{}
			if watched && (hasFile || liveness.AwaitsSync(h)) {
				continue // the watch reports it after the end of the file's lock, or after the sync
			}
			list = append(list, liveness.Hold{Process: h.Process, Fence: h.Fence})
		}
		for _, w := range waits {
			list = append(list, liveness.Hold{Process: w.Request.Process, QueueNumber: w.QueueNumber})
		}
	})
	if err != nil {
		return err
	}
	if !own && hasNamesakes(list) {
		return fmt.Errorf("cannot tell which process %d has ended: several boots or containers have the name %s", p.PID, p.Host)
	}
	gone := schema.ProcessGone{Process: p, Unwatched: !watched}
	for _, c := range list {
		switch {
		case own && !n.liveness.Place().Lost(c.Process):
		case c.Fence != 0:
			gone.Fences = append(gone.Fences, c.Fence)
		default:
			gone.QueueNumbers = append(gone.QueueNumbers, c.QueueNumber)
		}
	}
	gone.Fences, err = n.unanchored(ctx, gone.Fences)
	if err == nil && gone.Unwatched {
		var spared []schema.Fence
		spared, err = n.server.askSpared(ctx, sparedQuery{Fences: gone.Fences})
		gone.Fences = without(gone.Fences, spared)
	}
	if err != nil || len(gone.Fences)+len(gone.QueueNumbers) == 0 {
		return err
	}
	gone.Unwatched = gone.Unwatched || n.liveness.LacksAnchor(gone.Fences)
	_, err = n.Submit(ctx, gone)
	if err == nil && gone.Unwatched {
		n.server.awaitOrphans(ctx, gone.Fences)
	}
	return err
}

// hasNamesakes reports whether the claims of one host name and pid belong to different boots or containers.
func hasNamesakes(list []liveness.Hold) bool {
	var first ident.Boot
	return slices.ContainsFunc(list, func(c liveness.Hold) bool {
		boot := ident.ParseBoot(c.Process.Boot)
		first = cmp.Or(first, boot)
		return !boot.IsZero() && !boot.SharesPids(first)
	})
}

// awaitOrphans waits until each orphaned hold among the fences has ended or moved. A client that has
// reported a death expects to find the lock free afterwards.
func (srv *server) awaitOrphans(ctx context.Context, fences []schema.Fence) {
	ctx, cancel := context.WithTimeout(ctx, 2*time.Duration(schema.MoveTime)*time.Millisecond)
	defer cancel()
	for ; ctx.Err() == nil; _ = ctxtime.Sleep(ctx, 100*time.Millisecond) {
		orphans := false
		err := srv.View(ctx, func(m *fsm.View) {
			orphans = slices.ContainsFunc(fences, func(f schema.Fence) bool { h := m.Hold(f); return h != nil && h.Orphaned() != nil })
		})
		if err != nil || !orphans {
			return
		}
	}
}

// forwardDeath passes a client's report to m, the node on the process's host. If that node is
// disconnected, or is an agent (links go only to servers), forwardDeath returns an error and the
// lock stays held.
func (rt *router) forwardDeath(ctx context.Context, m gossip.Member, p schema.Process) error {
	l := rt.link(m.ID)
	if l == nil {
		return fmt.Errorf("cannot check whether process %d has ended: node %s on its host is an agent, or disconnected", p.PID, m.Name)
	}
	_, err := l.Ask(ctx, peerwire.AskDead, peerwire.MustJSON(p))
	return err
}
