package cluster

import (
	"context"
	"maps"
	"slices"
	"sync"

	"github.com/lockerd/lockerd/cluster/internal/evidence"
	"github.com/lockerd/lockerd/cluster/internal/peerwire"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/internal/tie"
)

// formatSights is the first format whose nodes all answer peerwire.FrameSightQuery.
const formatSights = 8

// askTies implements hostwatch.Config.Ties. A node that does not answer has no evidence.
func (lead *leaderTerm) askTies(ctx context.Context, holds []*fsm.Hold) map[fsm.Fence]evidence.TieReport {
	var ages holderAges
	var promised map[fsm.Fence]bool
	var asked sync.WaitGroup
	asked.Go(func() { ages, _ = lead.askHolders(ctx, holds) })
	asked.Go(func() {
		promised, _ = askAboutHolds(ctx, lead, holds, peerwire.FrameTieQuery, fsm.FormatHangups, lead.server.holders.Ties)
	})
	sights := lead.askSights(ctx, holds)
	asked.Wait()
	reports := make(map[fsm.Fence]evidence.TieReport, len(holds))
	for _, h := range holds {
		age, connected := ages[h.Fence]
		reports[h.Fence] = evidence.TieReport{Sight: sights[tie.KeyOf(h.ID)], Holder: tie.Holder{Connected: connected, Quiet: age}, Promised: promised[h.Fence]}
	}
	return reports
}

// askSights asks all servers about the ties of some holds. It asks an agent only about its own clients.
func (lead *leaderTerm) askSights(ctx context.Context, holds []*fsm.Hold) map[tie.Key]tie.Sight {
	distinct := make(map[tie.Key]bool)
	questions := make(map[*peer][]tie.Key)
	lead.peers.mu.Lock()
	for _, h := range holds {
		key := tie.KeyOf(h.ID)
		distinct[key] = true
		if p := lead.peers.byIncarnation[h.Ask.Node]; p != nil && p.hello.Agent {
			questions[p] = append(questions[p], key)
		}
	}
	all := slices.Collect(maps.Keys(distinct))
	for p := range lead.peers.all {
		if !p.hello.Agent {
			questions[p] = all
		}
	}
	lead.peers.mu.Unlock()
	sights := lead.server.ties.Sights(all)
	var mu sync.Mutex
	var asked sync.WaitGroup
	for p, keys := range questions {
		if p.hello.Format < formatSights {
			continue
		}
		asked.Go(func() {
			got, _ := decoded[map[tie.Key]tie.Sight](p.query(ctx, peerwire.FrameSightQuery, keys, hostQueryWait))
			mu.Lock()
			defer mu.Unlock()
			for key, s := range got {
				sights[key] = sights[key].And(s)
			}
		})
	}
	asked.Wait()
	return sights
}
