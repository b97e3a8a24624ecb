package main

import (
	"context"
	"fmt"
	"io"

	"github.com/lockerd/lockerd/client/admin"
	"github.com/lockerd/lockerd/cluster/api"
)

// moveJobs asks the jobs of a drained host to give way, and reports to w. With list, it names those that stay.
func (p *program) moveJobs(ctx context.Context, w io.Writer, drain api.Pause, list bool) error {
	t, err := ask(ctx, p, with((*admin.Client).Vacate, api.PauseRequest{Scope: drain.Scope, Name: drain.Name}))
	if err != nil {
		return fmt.Errorf("the host is drained, but its jobs were not asked to give way: %w", err)
	}
	var staying []api.Hold
	leaving := 0
	for _, h := range t.Holds {
		switch {
		case h.Ending != nil:
			leaving++
		case h.Suspended == nil:
			staying = append(staying, h)
		}
	}
	fmt.Fprintf(w, "Giving way: %d. Staying: %d.\n", leaving, len(staying))
	if !list {
		return nil
	}
	for _, h := range staying {
		fmt.Fprintf(w, "Stays until it ends: %s, held by %s (fence %d)\n", names(h.Locks), plain(h.Owner), h.Fence)
	}
	return nil
}
