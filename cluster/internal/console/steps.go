package console

// This file says on the page of a lock what the steps of its holders hold and wait for.

import (
	"context"
	"slices"

	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/cluster/internal/view"
	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/settings/explain"
	"github.com/lockerd/lockerd/transport"
)

// stepLines returns the lines of lockctl why about the steps of the given holders of a lock.
func (c *Console) stepLines(ctx context.Context, p *page, name string, holders []*party) (lines []string) {
	if len(holders) == 0 || p.state.status.LeaderID == "" || !c.hasSteps(ctx, p) {
		return nil
	}
	why, err := ask(ctx, func(ctx context.Context, _ bool) (api.Why, error) { return c.node.Why(ctx, name, "") }, false)
	if err != nil {
		return []string{"the steps of these jobs are unknown, because the node has not answered"}
	}
	view.HideDeadlock(why, p.visibility.Sees)
	for _, h := range why.Holders {
		i := slices.IndexFunc(holders, func(row *party) bool { return uint64(row.Fence) == h.Fence })
		if i < 0 {
			continue // lock rules may hide the holder
		}
		for _, line := range explain.StepLines(h.Steps) {
			if len(holders) > 1 {
				line = transport.Printable(rowName(holders[i].User, holders[i].Process)) + ": " + line
			}
			lines = append(lines, line)
		}
	}
	return lines
}

// hasSteps saves a question to the cluster if no hold of the page has steps or guests.
func (c *Console) hasSteps(ctx context.Context, p *page) (found bool) {
	err := c.node.ViewTable(ctx, true, func(m *fsm.View, _ schema.Millis) {
		found = slices.ContainsFunc(p.table.Holds, func(h *schema.Hold) bool { return m.HasSteps(h.AsOuter()) })
	})
	return found || err != nil
}
