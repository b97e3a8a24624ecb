package hosts

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/internal/explain"
	"github.com/lockerd/lockerd/internal/tie"
)

const (
	// steadyPerRound is about how many holds a round asks about, besides those that count as unwatched.
	// If there are more, they take turns.
	steadyPerRound = 500
	// maxTieCommands is how many commands about ties are pending at a time.
	maxTieCommands = 256
)

// TieReport is what the nodes know of the program of a hold.
type TieReport struct {
	Sight    tie.Sight
	Holder   tie.Holder // without a connection, Quiet is 0
	Promised bool       // an earlier client has tied the hold's own connection, whose node reports the close
}

// tieWatch is the leader's memory between two calls of checkTies.
type tieWatch struct {
	rounds uint64
	gone   map[fsm.Fence]time.Time // since when a program with ties has had no connection for its hold
}

// checkTies draws the conclusions from the ties of programs on hosts without a connected node. It also counts
// Tally.Bound anew, without the holds that have begun or ended meanwhile, so that short holds raise no alarm.
func (w *Watch) checkTies(ctx context.Context, hosts []*host) error {
	var holds []*fsm.Hold
	var tallies map[fsm.Origin]*fsm.Tally
	w.View(func(m *fsm.Machine) {
		if m.Format() >= fsm.FormatHangups {
			holds, tallies = w.ties.choose(m, hosts)
		}
	})
	var commands []fsm.Command
	for some := range slices.Chunk(holds, fsm.MaxNamed) {
		reports := w.Ties(ctx, some)
		changes := make(map[bool][]fsm.Fence) // by the new state
		w.View(func(m *fsm.Machine) {
			for _, asked := range some {
				h, r := m.Hold(asked.Fence), reports[asked.Fence]
				if h == nil || h.Ask != asked.Ask || !awaitsEnd(h) {
					continue
				}
				verdict := w.ties.judge(h.Fence, r)
				commands = appendConclusions(commands, h, verdict, r.Sight.Grace)
				if !h.NeedsWatcher() || verdict == tie.Ended {
					continue
				}
				tied := verdict == tie.Tied || r.Promised
				if tied != h.Tied() {
					changes[tied] = append(changes[tied], h.Fence)
				}
				if u := tallies[h.Process.Origin()]; u != nil && !tied {
					u.Bound++
				}
			}
		})
		for tied, fences := range changes {
			commands = append(commands, fsm.NoteTies{Fences: fences, Tied: tied})
		}
	}
	return w.doAll(ctx, commands)
}

// awaitsEnd reports whether the end of the hold's program would still change the hold.
func awaitsEnd(h *fsm.Hold) bool { return h.Autounlock && h.Resumed == nil && h.ReturnBy() == 0 }

// choose returns the holds for this round. It also returns the tallies of the unwatched hosts, with a Bound of 0.
func (t *tieWatch) choose(m *fsm.Machine, hosts []*host) (holds []*fsm.Hold, tallies map[fsm.Origin]*fsm.Tally) {
	maps.DeleteFunc(t.gone, func(f fsm.Fence, _ time.Time) bool { return m.Hold(f) == nil })
	tallies = make(map[fsm.Origin]*fsm.Tally)
	var steady []*fsm.Hold
	for _, host := range hosts {
		unwatched := host.Record.State == fsm.HostUnwatched
		for i := range host.Tallies {
			u := &host.Tallies[i]
			if unwatched {
				tallies[u.Origin], u.Bound = u, 0
			}
			for h := range m.HoldsFrom(u.Origin) {
				if unwatched && h.NeedsWatcher() && !h.Tied() {
					holds = append(holds, h)
				} else if awaitsEnd(h) {
					steady = append(steady, h)
				}
			}
		}
	}
	// Fences may rise in regular steps, so a multiplication mixes them first.
	const mix = 0x9e3779b97f4a7c15
	turns := uint64(len(steady)/steadyPerRound + 1)
	t.rounds++
	for _, h := range steady {
		if (uint64(h.Fence)*mix>>32+t.rounds)%turns == 0 {
			holds = append(holds, h)
		}
	}
	return holds, tallies
}

func (t *tieWatch) judge(f fsm.Fence, r TieReport) tie.Verdict {
	since, known := t.gone[f]
	switch {
	case r.Holder.Connected || r.Sight == tie.Sight{}:
		delete(t.gone, f)
	case known:
		r.Holder.Quiet = time.Since(since)
	case t.gone == nil:
		t.gone = map[fsm.Fence]time.Time{f: time.Now()}
	default:
		t.gone[f] = time.Now()
	}
	return tie.Judge(r.Sight, r.Holder)
}

// appendConclusions adds the commands that a verdict calls for.
func appendConclusions(commands []fsm.Command, h *fsm.Hold, v tie.Verdict, grace time.Duration) []fsm.Command {
	switch {
	case v == tie.Deserted && h.KeptBy() == "":
		commands = append(commands, fsm.KeptBy{Fence: h.Fence, Text: explain.Heirs})
	case v != tie.Deserted && h.KeptBy() == explain.Heirs:
		commands = append(commands, fsm.KeptBy{Fence: h.Fence})
	}
	if v == tie.Ended {
		commands = append(commands, fsm.HangUp{Ask: h.Ask, Grace: fsm.Millis(grace.Milliseconds())})
	}
	return commands
}

// doAll proposes commands together, so that they share log entries. A busy program may have many holds.
func (w *Watch) doAll(ctx context.Context, commands []fsm.Command) error {
	for some := range slices.Chunk(commands, maxTieCommands) {
		failures := make([]error, len(some))
		var pending sync.WaitGroup
		for i, c := range some {
			pending.Go(func() { failures[i] = w.do(ctx, c) })
		}
		pending.Wait()
		err := errors.Join(failures...)
		if err != nil {
			return err
		}
	}
	return nil
}
