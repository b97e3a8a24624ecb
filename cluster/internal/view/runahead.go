package view

import (
	"cmp"
	"time"

	"github.com/lockerd/lockerd/fsm"
	"github.com/lockerd/lockerd/fsm/schema"
	"github.com/lockerd/lockerd/internal/rules/fact"
	"github.com/lockerd/lockerd/internal/settings/explain"
	"github.com/lockerd/lockerd/transport"
)

// This file decides when a waiter with Once has waited in vain for a run of its job. The table ends such a wait by itself
// if the run ends or fails over. The cases here leave the hold in place, perhaps until a person comes.

// usualFailover is the failover time for a run that has none, at a site without a default.
const usualFailover = schema.Millis(5 * 60_000)

// RunAhead describes the run of a waiter's own job that holds its lock.
type RunAhead struct {
	Owner    string `json:"owner"`               // encoded by transport.ToUTF8
	InWindow bool   `json:"in_window,omitempty"` // the waiter awaits its result; otherwise it is the run of an earlier window

	// Lost says why the waiter should give up, or is empty. A waiter with Retry never does, because it may yet run the job.
	Lost string `json:"lost,omitempty"`
}

// runAhead answers a concern with Once.
func runAhead(m *fsm.View, c Concern, now time.Time) []Obstacle {
	w, h, inWindow := m.RunAhead(c.Once)
	if h == nil {
		return nil
	}
	run := &RunAhead{Owner: transport.ToUTF8(h.Owner), InWindow: inWindow}
	silence, failover := silenceOf(m.Hosts().Doubt(h), now), cmp.Or(h.Failover, c.Failover, usualFailover)
	switch {
	case w.Request.Retry:
	case silence >= failover && !h.EndsBySilence():
		run.Lost = "its host has been silent for " + explain.Duration(int64(silence))
	case inWindow && hasNoResult(h):
		run.Lost = "it has ended without a status"
	}
	return []Obstacle{{Run: run}}
}

// silenceOf returns 0 unless the host is silent. The record may be nil.
func silenceOf(host *schema.Host, now time.Time) schema.Millis {
	if host == nil || host.State != schema.HostSilent {
		return 0
	}
	return schema.Millis(max(0, now.UnixMilli()-int64(host.Heard)))
}

// hasNoResult reports whether other work has outlived the only process that could report a status. Under lockersh, a
// command has a shepherd with an anchor, which does report it.
func hasNoResult(h *schema.Hold) bool {
	kept := h.Facts().Kept
	outlivesProgram := kept == fact.KeptCutShort || kept == fact.KeptChild
	return h.Stranded() || outlivesProgram && !h.Details().Anchors
}
