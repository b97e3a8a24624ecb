package main

import (
	"context"
	"fmt"
	"io"
	"strings"

	"github.com/lockerd/lockerd/client/admin"
	"github.com/lockerd/lockerd/cluster/api"
	"github.com/lockerd/lockerd/internal/batch"
	"github.com/lockerd/lockerd/internal/explain"
)

// moveJobs asks the jobs of a drained host to give way, and reports to w. It names those that lose
// work, and with list also those that stay.
func (p *program) moveJobs(ctx context.Context, w io.Writer, drain api.Pause, list bool) error {
	t, err := ask(ctx, p, with((*admin.Client).Vacate, api.PauseRequest{Scope: drain.Scope, Name: drain.Name}))
	if err != nil {
		return fmt.Errorf("the host is drained, but its jobs were not asked to give way: %w", err)
	}
	var leaving, staying []api.Hold
	for _, h := range t.Holds {
		switch {
		case h.Ending != nil:
			leaving = append(leaving, h)
		case h.Suspended == nil:
			staying = append(staying, h)
		}
	}
	fmt.Fprintf(w, "Giving way: %d. Staying: %d.\n", len(leaving), len(staying))
	for _, h := range leaving {
		if loss := lostWork(h); loss != "" {
			fmt.Fprintf(w, "%s: %s, held by %s (fence %d)%s\n", loss, names(h.Locks), plain(h.Owner), h.Fence, warningOf(h))
		}
	}
	if !list {
		return nil
	}
	for _, h := range staying {
		fmt.Fprintf(w, "Stays until it ends: %s, held by %s (fence %d)\n", names(h.Locks), plain(h.Owner), h.Fence)
	}
	return nil
}

// lostWork says why a job that gives way loses work, or returns "".
func lostWork(h api.Hold) string {
	switch {
	case h.Preemptible && !h.Movable:
		return "Is ended without a checkpoint"
	case strings.HasPrefix(h.Warning, batch.Unsaved):
		return "Cannot be saved, and loses its work since its last good checkpoint"
	}
	return ""
}

func warningOf(h api.Hold) string {
	if h.Warning == "" {
		return ""
	}
	return "; " + explain.Warning(h.Warning)
}
