package cluster

import (
	"context"
	"slices"
	"time"

	"github.com/lockerd/lockerd/fsm"
)

// vouchEvery must be much shorter than a holder's head start: see "Failover" in package fsm.
const vouchEvery = 250 * time.Millisecond

// reprieve gives silent holders time to find this new leader. It must write the term's first entry:
// any other could let a waiter take their locks.
func (lead *leaderTerm) reprieve() {
	if len(lead.unrenewed()) > 0 {
		lead.raft.Apply(fsm.AppendEntry(nil, fsm.Entry{Now: lead.base, Proposals: []fsm.Proposal{{Command: fsm.Reprieve{}}}}), 0)
	}
}

func (lead *leaderTerm) unrenewed() (holds []*fsm.Hold) {
	lead.replica.View(func(m *fsm.Machine) { holds = m.Unrenewed() })
	return holds
}

// vouch keeps holds from failing over while a connected node watches their processes. It looks only at
// holds that lack a renewal, and only after a hold has become late, or a node has come or gone.
func (lead *leaderTerm) vouch(ctx context.Context) {
	for seen := -1; ctx.Err() == nil; pause(ctx, vouchEvery) {
		changes := lead.peers.changes()
		if !lead.server.late.Swap(false) && changes == seen {
			continue
		}
		seen = changes
		for _, c := range lead.vouchers() {
			if _, err := lead.do(ctx, c); err != nil {
				seen = -1
			}
		}
	}
}

// vouchers returns the commands that tell the table which unrenewed holds are watched now.
func (lead *leaderTerm) vouchers() (list []fsm.Vouch) {
	var found, lost []fsm.Fence
	own := lead.server.liveness.Watches()
	for _, h := range lead.unrenewed() {
		switch watched := h.Autounlock && (own.Has(h.Process) || lead.peers.isWatched(h.Process)); {
		case watched == (h.Contact == fsm.ContactWatched):
		case watched:
			found = append(found, h.Fence)
		default:
			lost = append(lost, h.Fence)
		}
	}
	for part := range slices.Chunk(found, fsm.MaxNamed) {
		list = append(list, fsm.Vouch{Fences: part})
	}
	for part := range slices.Chunk(lost, fsm.MaxNamed) {
		list = append(list, fsm.Vouch{Fences: part, Lost: true})
	}
	return list
}

// noteLate tells vouch if one of the events makes a hold late.
func (srv *server) noteLate(events []fsm.Event) {
	for i := range events {
		if events[i].Kind == fsm.EventLate {
			srv.late.Store(true)
		}
	}
}

// changes returns how often a connection has begun or ended.
func (ps *peers) changes() int {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	return len(ps.all) + 2*ps.losses
}
