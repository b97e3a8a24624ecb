package console

// This file says on the page of a lock what the steps of its holders hold and wait for.

import (
	"context"
	"slices"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/view"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/settings/explain"
)

// stepLines returns the lines of lockctl why about the steps of the given holders of a lock.
func (c *Console) stepLines(ctx context.Context, p *page, name string, holders []*party) (lines []string) {
	if len(holders) == 0 || p.state.status.LeaderID == "" || !hasSteps(p.state.table) {
		return nil
	}
	why, err := ask(ctx, func(ctx context.Context, _ bool) (api.Why, error) { return c.node.Why(ctx, name, "") }, false)
	if err != nil {
		return []string{"the steps of these jobs are unknown, because the node has not answered"}
	}
	view.HideDeadlock(why, p.sight.Sees)
	for _, h := range why.Holders {
		if !slices.ContainsFunc(holders, func(row *party) bool { return uint64(row.Fence) == h.Fence }) {
			continue // lock rules may hide the holder
		}
		for _, line := range explain.StepLines(h.Steps) {
			if len(holders) > 1 {
				line = explain.Name(h.Owner) + ": " + line
			}
			lines = append(lines, line)
		}
	}
	return lines
}

// hasSteps saves a question to the cluster where no job has steps or guests.
func hasSteps(t schema.Table) bool {
	return slices.ContainsFunc(t.Holds, func(h *schema.Hold) bool { return h.Within() != 0 || h.Under() != 0 }) ||
		slices.ContainsFunc(t.Waits, func(w *schema.Wait) bool { return w.Within != 0 })
}
