package hosts

import (
	"context"
	"slices"

	"github.com/lockerd/lockerd/fsm"
)

// checkTies records which holds of unwatched hosts are tied. It also counts Tally.Bound anew, without
// the holds that have begun or ended meanwhile, so that short holds raise no alarm.
func (w *Watch) checkTies(ctx context.Context, hosts []*host) error {
	var holds []*fsm.Hold
	tallies := make(map[fsm.Origin]*fsm.Tally)
	w.View(func(m *fsm.Machine) {
		for _, h := range hosts {
			if h.Record.State != fsm.HostUnwatched || m.Format() < fsm.FormatHangups {
				continue
			}
			for i := range h.Tallies {
				u := &h.Tallies[i]
				tallies[u.Origin], u.Bound = u, 0
				holds = slices.AppendSeq(holds, m.HoldsFrom(u.Origin))
			}
		}
	})
	holds = slices.DeleteFunc(holds, func(h *fsm.Hold) bool { return !h.NeedsWatcher() })
	changes := make(map[bool][]fsm.Fence) // by the new state
	for some := range slices.Chunk(holds, fsm.MaxNamed) {
		ties := w.Ties(ctx, some)
		w.View(func(m *fsm.Machine) {
			for _, asked := range some {
				h, tied := m.Hold(asked.Fence), ties[asked.Fence]
				if h == nil || !h.NeedsWatcher() {
					continue
				}
				if tied != h.Tied() {
					changes[tied] = append(changes[tied], h.Fence)
				}
				if !tied {
					tallies[asked.Process.Origin()].Bound++
				}
			}
		})
	}
	for tied, fences := range changes {
		for some := range slices.Chunk(fences, fsm.MaxNamed) {
			err := w.do(ctx, fsm.NoteTies{Fences: some, Tied: tied})
			if err != nil {
				return err
			}
		}
	}
	return nil
}
